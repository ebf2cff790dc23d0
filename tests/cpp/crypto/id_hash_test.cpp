#include "peercore/crypto/id_hash.hpp"

#include <algorithm>
#include <set>
#include <string>
#include <vector>

#include "gtest/gtest.h"

namespace peercore::crypto {
namespace {

TEST(IdHash, EveryByteTheSizeAndTheKeyCount) {
  std::set<std::uint32_t> hashes;
  for (const IdHash& hash : {IdHash({0, 0}), IdHash({0, 1})}) {
    for (std::size_t size = 0; size <= 80; ++size) {
      std::string text(size, '\0');
      EXPECT_TRUE(hashes.insert(hash(text)).second) << size;
      for (char& byte : text) {
        byte = 1;
        EXPECT_TRUE(hashes.insert(hash(text)).second) << size;
      }
    }
  }
}

// Tables take the low bits for the place and the high ones for the tag.
TEST(IdHash, SpreadsIdsThatAreCounted) {
  for (std::uint64_t key = 0; key < 20; ++key) {
    const IdHash hash({key, key});
    std::vector<int> low(128), high(128);
    for (int number = 0; number < 128 * 100; ++number) {
      const std::uint32_t value = hash("message-" + std::to_string(number));
      ++low[value % 128];
      ++high[value >> 25U];
    }
    EXPECT_LT(std::max(std::ranges::max(low), std::ranges::max(high)), 150) << key;
  }
}

}  // namespace
}  // namespace peercore::crypto
