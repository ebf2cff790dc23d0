#include "peercore/wire/cbor/equal_hashes.hpp"

#include "gtest/gtest.h"

namespace peercore::wire::cbor {
namespace {

TEST(EqualHashes, RefusesManyOfOneHashInOneContainer) {
  EqualHashes hashes({1, 2}, 1'000'000);
  for (std::uint8_t i = 0; i < EqualHashes::kMaxEqual; ++i) {
    EXPECT_TRUE(hashes.take(1, 7));
    EXPECT_TRUE(hashes.take(2, 7)) << "another container";
  }
  EXPECT_FALSE(hashes.take(1, 7));
  EXPECT_FALSE(hashes.take(1, 7));
  EXPECT_TRUE(hashes.take(1, 8));
}

TEST(EqualHashes, TakesAsManyOthersAsADocumentCanHold) {
  constexpr std::uint64_t kBytes = 1'000'000;
  EqualHashes hashes({1, 2}, kBytes);
  for (std::uint64_t hash = 0; hash < kBytes / 2; ++hash) {
    ASSERT_TRUE(hashes.take(1, hash));
  }
}

}  // namespace
}  // namespace peercore::wire::cbor
