#include "peercore/base/hash_index.hpp"

#include <optional>
#include <random>
#include <vector>

#include "gtest/gtest.h"

namespace peercore {
namespace {

struct Indexed {
  std::uint32_t hash = 0;
  std::optional<std::uint32_t> place;
};

// The parameter says which bits of the hashes differ.
class HashIndexOf : public testing::TestWithParam<std::uint32_t> {};

TEST_P(HashIndexOf, FindsJustWhatIsThere) {
  std::mt19937 random{1};  // NOLINT(cert-msc32-c,cert-msc51-cpp): the same each time
  for (const std::size_t room : {4U, 8U, 16U, 512U}) {
    HashIndex<Indexed> index(room);
    std::vector<Indexed> items(2 * room);
    for (int step = 0; step < 20'000; ++step) {
      Indexed& item = items[random() % items.size()];
      const Indexed* const found = index.find(item.hash, [&](const Indexed& each) { return &each == &item; });
      ASSERT_EQ(found, item.place ? &item : nullptr) << room << ", step " << step;
      if (item.place) {
        index.erase(item.hash, *item.place);
        item.place.reset();
      } else if (!index.full()) {
        item.hash = static_cast<std::uint32_t>(random()) & GetParam();
        item.place = index.insert(item.hash, item);
      }
    }
    std::size_t listed = 0;
    index.each([&](const Indexed& item) { listed += item.place ? 1 : 1000; });
    EXPECT_EQ(listed, index.size());
  }
}

// All bits; one group for all, so that counts reach their limit; one tag for all; one hash for all.
INSTANTIATE_TEST_SUITE_P(Hashes, HashIndexOf, testing::Values(0xffffffffU, 0xfe000000U, 0x0000ffffU, 0U));

TEST(HashIndex, ALookEndsThoughEveryGroupHasOverflowed) {
  HashIndex<int> index(8);  // two groups
  int item = 0;
  const auto fill = [&](std::uint32_t hash, int count) {
    std::vector<std::uint32_t> places(static_cast<std::size_t>(count));
    for (std::uint32_t& place : places) {
      place = index.insert(hash, item);
    }
    places.pop_back();  // the one that has gone on to the other group
    for (const std::uint32_t place : places) {
      index.erase(hash, place);
    }
  };
  fill(0, 8);
  fill(1, 7);
  EXPECT_EQ(index.find(0, [](int) { return false; }), nullptr);
}

}  // namespace
}  // namespace peercore
