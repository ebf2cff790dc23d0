#include "peercore/dht/record.hpp"

#include <gtest/gtest.h>

#include "dht/network.hpp"

namespace peercore::dht::testing {
namespace {

TEST(Record, AnyChangedByteInvalidatesIt) {
  for (const std::string& value :
       {sign_record(key_pair(1), 7, kEpoch, "body"), sign_page(key_pair(1), "ocr", kEpoch)}) {
    const auto parsed = SignedValue::parse(value);
    ASSERT_TRUE(parsed && parsed->verify(parsed->entries[0]));
    for (std::size_t i = 0; i < value.size(); ++i) {
      std::string changed = value;
      changed[i] ^= 0x10;
      const auto forged = SignedValue::parse(changed);
      EXPECT_FALSE(forged && forged->verify(forged->entries[0])) << i;
    }
  }
}

TEST(Record, APageBelongsUnderTheKeyOfItsCapabilityAndOwner) {
  const crypto::KeyPair owner = key_pair(1);
  EXPECT_EQ(key_in(sign_page(owner, "ocr", kEpoch)), page_key("ocr", owner.public_key()[0] % kPages));
}

}  // namespace
}  // namespace peercore::dht::testing
