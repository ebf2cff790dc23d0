#include "peercore/registry/save_deadlines.hpp"

#include <cstdint>
#include <optional>

#include "gtest/gtest.h"

namespace peercore::registry {
namespace {

constexpr std::int64_t in_us(double seconds) { return static_cast<std::int64_t>(seconds * 1e6); }

TEST(SaveDeadlines, AHeartbeatWaitsHalfTheGapUpToFifteenSeconds) {
  EXPECT_EQ(SaveDeadlines::max_wait_us(0, false), 0);
  EXPECT_EQ(SaveDeadlines::max_wait_us(in_us(5), false), in_us(2.5));
  EXPECT_EQ(SaveDeadlines::max_wait_us(in_us(30), false), in_us(15));
  EXPECT_EQ(SaveDeadlines::max_wait_us(in_us(36), false), in_us(15));
  EXPECT_EQ(SaveDeadlines::max_wait_us(in_us(1), true), in_us(15));
}

TEST(SaveDeadlines, TheWaitEndsBeforeTheStoredHeartbeatTimesOut) {
  for (const bool is_first : {false, true}) {
    EXPECT_EQ(SaveDeadlines::max_wait_us(in_us(50), is_first), in_us(5));
    EXPECT_EQ(SaveDeadlines::max_wait_us(in_us(58), is_first), 0);
    EXPECT_EQ(SaveDeadlines::max_wait_us(in_us(86'400), is_first), 0);
    EXPECT_EQ(SaveDeadlines::max_wait_us(in_us(-3600), is_first), 0);
  }
}

TEST(SaveDeadlines, ASaveEndsOnlyTheDeadlinesOfItsRecords) {
  SaveDeadlines deadlines;
  deadlines.add(1, in_us(15), 0);
  deadlines.add(2, in_us(3), in_us(1));
  deadlines.add(3, in_us(17), in_us(2));
  EXPECT_EQ(deadlines.earliest(), in_us(3));
  deadlines.drop_saved(1);
  EXPECT_EQ(deadlines.earliest(), in_us(3));
  deadlines.drop_saved(2);
  EXPECT_EQ(deadlines.earliest(), in_us(17));
  deadlines.drop_saved(3);
  EXPECT_EQ(deadlines.earliest(), std::nullopt);
}

TEST(SaveDeadlines, AHeartbeatWithoutANumberStaysUntilCleared) {
  SaveDeadlines deadlines;
  deadlines.add(SaveDeadlines::kUntilCleared, in_us(15), 0);
  deadlines.add(7, in_us(3), in_us(1));
  deadlines.drop_saved(7);
  EXPECT_EQ(deadlines.earliest(), in_us(3));
  deadlines.clear();
  EXPECT_EQ(deadlines.earliest(), std::nullopt);
}

TEST(SaveDeadlines, AHeartbeatJoinsADeadlineThatHasPassed) {
  SaveDeadlines deadlines;
  EXPECT_FALSE(deadlines.add_if_overdue(1, 0));
  deadlines.add(1, in_us(2), 0);
  EXPECT_FALSE(deadlines.add_if_overdue(2, in_us(1)));
  EXPECT_TRUE(deadlines.add_if_overdue(2, in_us(2)));
  deadlines.drop_saved(1);
  EXPECT_EQ(deadlines.earliest(), in_us(2));
  deadlines.drop_saved(2);
  EXPECT_EQ(deadlines.earliest(), std::nullopt);
}

TEST(SaveDeadlines, StaysSmallWhileSavesFail) {
  SaveDeadlines deadlines;
  std::int64_t now_us = 0;
  for (SaveDeadlines::Number number = 1; number <= 100'000; ++number) {
    now_us += in_us(0.001);
    deadlines.add(number, now_us + in_us(15), now_us);
  }
  EXPECT_LE(deadlines.size(), 152U);
  EXPECT_LE(deadlines.earliest().value_or(now_us + 1), now_us);
}

}  // namespace
}  // namespace peercore::registry
