#include "peercore/dht/seal.hpp"

#include <gtest/gtest.h>

#include "dht/network.hpp"

namespace peercore::dht::testing {
namespace {

TEST(Seal, OpensOnceAndOnlyWithTheKey) {
  crypto::Secret key, other;
  other.bytes[0] = 1;
  Seal seal(key, {});
  const std::string sealed = seal.close("a datagram");
  EXPECT_EQ(sealed.find("datagram"), std::string::npos);
  EXPECT_FALSE(Seal(other, {}).open(sealed));
  for (std::size_t i = 0; i < sealed.size(); ++i) {
    std::string changed = sealed;
    changed[i] ^= 1;
    EXPECT_FALSE(seal.open(changed) || seal.open(sealed.substr(0, i)));
  }
  EXPECT_EQ(seal.open(sealed), "a datagram");
  EXPECT_FALSE(seal.open(sealed));
}

}  // namespace
}  // namespace peercore::dht::testing
