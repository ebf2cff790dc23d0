#include "peercore/crdt/hlc.hpp"

#include <cstdint>
#include <limits>
#include <random>

#include "gtest/gtest.h"

namespace peercore::crdt {
namespace {

constexpr std::int64_t kMost = std::numeric_limits<std::int64_t>::max();
constexpr std::int64_t kLeast = std::numeric_limits<std::int64_t>::min();
constexpr std::int64_t kNow = 1'767'323'045'678;
constexpr std::int64_t kDrift = 60'000;

TEST(Hlc, MillisecondsComeBeforeTheCounter) {
  EXPECT_LT((Hlc{1, 9}), (Hlc{2, 0}));
  EXPECT_LT((Hlc{2, 0}), (Hlc{2, 1}));
  EXPECT_EQ((Hlc{2, 1}), (Hlc{2, 1}));
  EXPECT_LT((Hlc{kLeast, kMost}), (Hlc{0, 0}));
}

TEST(HybridClock, FollowsTheWallClockAndCountsWithinAMillisecond) {
  HybridClock clock;
  EXPECT_EQ(clock.tick(kNow), (Hlc{kNow, 0}));
  EXPECT_EQ(clock.tick(kNow), (Hlc{kNow, 1}));
  EXPECT_EQ(clock.tick(kNow - 5000), (Hlc{kNow, 2}));
  EXPECT_EQ(clock.tick(kNow + 1), (Hlc{kNow + 1, 0}));
  EXPECT_EQ(clock.last(), (Hlc{kNow + 1, 0}));
}

TEST(HybridClock, TickIsAfterWhatWasMerged) {
  HybridClock clock;
  clock.tick(kNow);
  EXPECT_TRUE(clock.merge({kNow + kDrift, 7}, kNow, kDrift));
  EXPECT_EQ(clock.tick(kNow + 1), (Hlc{kNow + kDrift, 8}));
}

TEST(HybridClock, AnOlderStampMovesNothing) {
  HybridClock clock;
  clock.tick(kNow);
  EXPECT_TRUE(clock.merge({kNow - 1, 99}, kNow, kDrift));
  EXPECT_TRUE(clock.merge({kLeast, kMost}, kNow, kDrift));
  EXPECT_EQ(clock.last(), (Hlc{kNow, 0}));
}

// One stamp from the future, and every registration of this node is in the future too.
TEST(HybridClock, AStampBeyondTheDriftBoundMovesNothing) {
  HybridClock clock;
  clock.tick(kNow);
  EXPECT_FALSE(clock.merge({kNow + kDrift + 1, 0}, kNow, kDrift));
  EXPECT_FALSE(clock.merge({kMost, kMost}, kNow, kDrift));
  EXPECT_EQ(clock.last(), (Hlc{kNow, 0}));
  EXPECT_TRUE(clock.merge({kNow + kDrift, 0}, kNow, kDrift));
}

TEST(HybridClock, TheBoundHoldsAtTheEndsOfTime) {
  HybridClock clock;
  EXPECT_TRUE(clock.merge({kMost, 0}, kMost, kDrift));
  EXPECT_TRUE(clock.merge({kMost, 0}, kMost - 1, kMost));
  clock.set({});
  EXPECT_FALSE(clock.merge({kLeast + 1, 0}, kLeast, -kDrift));
  EXPECT_FALSE(clock.merge({0, 0}, kLeast, kDrift));
  EXPECT_EQ(clock.last(), (Hlc{}));
}

TEST(HybridClock, AUsedUpCounterGoesOnInTheNextMillisecond) {
  HybridClock clock;
  ASSERT_TRUE(clock.merge({kNow, kMost}, kNow, kDrift));
  EXPECT_EQ(clock.tick(kNow), (Hlc{kNow + 1, 0}));
  clock.set({kNow, kMost});
  EXPECT_EQ(clock.merge_v1_2({kNow - 1, 0}), (Hlc{kNow + 1, 0}));
  clock.set({kMost, kMost});
  EXPECT_EQ(clock.tick(kNow), (Hlc{kMost, kMost})) << "the last stamp of all";
}

TEST(HybridClock, MergesAsV12Does) {
  HybridClock clock;
  clock.set({kNow, 5});
  EXPECT_EQ(clock.merge_v1_2({kNow - 1, 70}), (Hlc{kNow, 6})) << "behind: counts on";
  EXPECT_EQ(clock.merge_v1_2({kNow, 70}), (Hlc{kNow, 71})) << "same: the larger counter + 1";
  EXPECT_EQ(clock.merge_v1_2({kNow, 2}), (Hlc{kNow, 72}));
  EXPECT_EQ(clock.merge_v1_2({kNow + 9'000'000, 3}), (Hlc{kNow + 9'000'000, 4})) << "ahead: adopted, without a bound";
}

class AnyWallClock : public ::testing::TestWithParam<unsigned> {};

TEST_P(AnyWallClock, StampsOnlyGrow) {
  std::mt19937_64 random(GetParam());
  SCOPED_TRACE(::testing::Message() << "seed " << GetParam());
  const std::int64_t times[] = {kLeast, -1, 0, 1, kNow - 1, kNow, kNow + 1, kNow + kDrift + 1};
  const std::int64_t counters[] = {0, 1, kMost - 1, kMost};
  HybridClock clock;
  Hlc last = clock.last();
  for (int step = 0; step < 5000; ++step) {
    const std::int64_t now = times[random() % std::size(times)];
    const Hlc remote{times[random() % std::size(times)], counters[random() % std::size(counters)]};
    const bool is_ahead = now < remote.ms && remote.ms - kDrift > now;
    const Hlc before = clock.last();
    switch (random() % 3) {
      case 0:
        ASSERT_GT(clock.tick(now), last);
        break;
      case 1:
        ASSERT_EQ(clock.merge(remote, now, kDrift), !is_ahead);
        ASSERT_EQ(clock.last(), is_ahead ? before : std::max(before, remote));
        break;
      default:
        ASSERT_GT(clock.merge_v1_2(remote), std::max(before, remote));
    }
    ASSERT_GE(clock.last(), last);
    last = clock.last();
  }
}

INSTANTIATE_TEST_SUITE_P(Seeds, AnyWallClock, ::testing::Range(1U, 9U));

}  // namespace
}  // namespace peercore::crdt
