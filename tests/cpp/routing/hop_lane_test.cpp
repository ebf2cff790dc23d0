#include "peercore/routing/hop_lane.hpp"

#include <algorithm>
#include <array>
#include <vector>

#include "gtest/gtest.h"

namespace peercore::routing {
namespace {

std::vector<std::uint64_t> order(const HopLane& lane) {
  std::vector<std::uint64_t> found;
  for (const Held* held = lane.first(); held != nullptr; held = held->next) {
    found.push_back(held->sequence);
  }
  return found;
}

TEST(HopLane, KeepsTheOrderOfArrivalWhateverTheOrderOfJoining) {
  std::array<Held, 4> held;
  HopLane lane;
  HopLane other;
  for (const std::size_t place : {2U, 0U, 3U, 1U}) {
    held.at(place).sequence = place;
    other.join(held.at(place));
    lane.join(held.at(place));
  }
  EXPECT_TRUE(other.empty());
  EXPECT_EQ(order(lane), (std::vector<std::uint64_t>{0, 1, 2, 3}));
  HopLane::leave(held[0]);
  HopLane::leave(held[2]);
  HopLane::leave(held[2]);
  EXPECT_EQ(order(lane), (std::vector<std::uint64_t>{1, 3}));
  HopLane::leave(held[3]);
  HopLane::leave(held[1]);
  EXPECT_TRUE(lane.empty());
}

TEST(HopLane, TakesOverAsManyMessagesAsItHasInTimeThatGrowsWithTheirNumber) {
  constexpr std::size_t kEach = 100'000;  // if each looked for its place from the end, this would take minutes
  std::vector<Held> held(2 * kEach);
  HopLane lane;
  HopLane other;
  for (std::size_t i = 0; i < held.size(); ++i) {
    held[i].sequence = i;
    (i % 2 == 0 ? lane : other).join(held[i]);
  }
  for (std::size_t i = 1; i < held.size(); i += 2) {
    lane.join(held[i]);
  }
  const std::vector<std::uint64_t> found = order(lane);
  EXPECT_EQ(found.size(), held.size());
  EXPECT_TRUE(std::is_sorted(found.begin(), found.end()));
}

TEST(HopLane, RestsTwiceAsLongAfterEachFailureUpToABound) {
  HopLane lane;
  EXPECT_FALSE(lane.resting(Seconds{0}));
  for (const double expected : {1.0, 2.0, 4.0, 5.0, 5.0}) {
    lane.rest(Seconds{100}, Seconds{1}, Seconds{5});
    EXPECT_EQ(lane.rests_until(), Seconds{100 + expected});
  }
  EXPECT_TRUE(lane.resting(Seconds{104}));
  lane.responded();
  EXPECT_FALSE(lane.resting(Seconds{104}));
  lane.rest(Seconds{200}, Seconds{1}, Seconds{5});
  EXPECT_EQ(lane.rests_until(), Seconds{201});
}

}  // namespace
}  // namespace peercore::routing
