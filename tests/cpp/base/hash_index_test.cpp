#include "peercore/base/hash_index.hpp"

#include <algorithm>
#include <optional>
#include <random>
#include <vector>

#include "gtest/gtest.h"

namespace peercore {
namespace {

// The parameter says which bits of the hashes differ.
class HashIndexOf : public testing::TestWithParam<std::uint32_t> {};

TEST_P(HashIndexOf, NeverDeniesWhatIsThere) {
  std::mt19937 random{1};  // NOLINT(cert-msc32-c,cert-msc51-cpp): the same each time
  for (const std::size_t room : {4U, 8U, 16U, 512U}) {
    HashIndex<int> index(room);
    std::vector<std::optional<std::uint32_t>> hashes(2 * room);
    for (int step = 0; step < 20'000; ++step) {
      std::optional<std::uint32_t>& hash = hashes[random() % hashes.size()];
      if (hash) {
        ASSERT_TRUE(index.may_have(*hash)) << room << ", step " << step;
        index.erase(*hash);
        hash.reset();
      } else if (index.size() < index.capacity()) {
        hash = static_cast<std::uint32_t>(random()) & GetParam();
        static_cast<void>(index.insert(*hash, step));
      }
    }
    EXPECT_EQ(index.size(), std::ranges::count_if(hashes, [](const auto& hash) { return hash.has_value(); }));
  }
}

// All bits; one bucket for all, so that counts reach their limit; one tag for all; two tags; one hash for all.
INSTANTIATE_TEST_SUITE_P(Hashes, HashIndexOf, testing::Values(0xffffffffU, 0xfe000000U, 0x0000ffffU, 0x02000003U, 0U));

TEST(HashIndex, DeniesNearlyAllThatIsNotThereHoweverMuchHasPassed) {
  std::mt19937 random{2};  // NOLINT(cert-msc32-c,cert-msc51-cpp): the same each time
  HashIndex<int> index(4096);
  std::vector<std::uint32_t> window(3000);
  int mistaken = 0;
  for (std::size_t step = 0; step < 100'000; ++step) {
    std::uint32_t& hash = window[step % window.size()];
    if (step >= window.size()) {
      index.erase(hash);
    }
    hash = static_cast<std::uint32_t>(random());
    mistaken += index.may_have(hash) ? 1 : 0;
    static_cast<void>(index.insert(hash, 0));
  }
  EXPECT_LT(mistaken, 3000);
}

TEST(HashIndex, TheNewestItemIsTheHeadOfItsChain) {
  HashIndex<int> index(8);  // two buckets
  EXPECT_EQ(index.insert(0, 10), 0);
  EXPECT_EQ(index.insert(1, 11), 0);
  EXPECT_EQ(index.insert(2, 12), 10);
  EXPECT_EQ(index.head(0), 12);
  index.set_head(2, 10);
  std::vector<int> heads;
  index.each_head([&](int head) { heads.push_back(head); });
  EXPECT_EQ(heads, (std::vector{10, 11}));
}

TEST(HashIndex, ALookEndsThoughEveryBucketHasOverflowed) {
  HashIndex<int> index(8);  // two buckets
  const auto overflow = [&](std::uint32_t bucket, std::uint32_t count) {
    const auto hash = [bucket](std::uint32_t number) { return (8 * bucket + number) << 25U | bucket; };
    for (std::uint32_t number = 0; number < count; ++number) {
      static_cast<void>(index.insert(hash(number), 0));
    }
    for (std::uint32_t number = 0; number + 1 < count; ++number) {  // the last has gone on to the other bucket
      index.erase(hash(number));
    }
  };
  overflow(0, 8);
  overflow(1, 7);
  EXPECT_FALSE(index.may_have(100U << 25U));
}

}  // namespace
}  // namespace peercore
