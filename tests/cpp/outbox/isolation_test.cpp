#include "peercore/outbox/isolation.hpp"

#include "gtest/gtest.h"

namespace peercore::outbox {
namespace {

constexpr Seconds kRestart{1000.0};
constexpr Seconds kAfterHalt = kRestart + Isolation::kMaxAlone;

Lease suspect(bool is_repeat) {
  return {.message_id = "m", .suspect = true, .repeat_suspect = is_repeat, .alone = true};
}

TEST(Isolation, ASuspectWaitsForOtherSendsAndThenHaltsThem) {
  Isolation isolation(4);
  Lease first = suspect(false);
  Lease other{.message_id = "other"};
  EXPECT_EQ(isolation.decide(first, kRestart, kRestart), Decision::halt);
  EXPECT_EQ(isolation.decide(first, kRestart, std::nullopt), Decision::send);
  EXPECT_EQ(isolation.started(first, kRestart), nullptr);
  EXPECT_EQ(isolation.decide(other, kRestart, kRestart), Decision::halt);
  isolation.finished(first);
  EXPECT_EQ(isolation.decide(other, kRestart, kRestart), Decision::send);
}

TEST(Isolation, AfterTheHaltOnlyRepeatSuspectsTakeTurns) {
  Isolation isolation(4);
  Lease first = suspect(true);
  Lease second = suspect(true);
  Lease first_time = suspect(false);
  ASSERT_EQ(isolation.decide(first, kRestart, kRestart), Decision::halt);
  ASSERT_EQ(isolation.decide(first, kAfterHalt, kRestart), Decision::send);
  ASSERT_EQ(isolation.started(first, kAfterHalt), nullptr);

  EXPECT_EQ(isolation.decide(first_time, kAfterHalt, kAfterHalt), Decision::send);
  EXPECT_FALSE(first_time.alone);
  EXPECT_EQ(isolation.decide(second, kAfterHalt, kAfterHalt), Decision::skip);

  const Seconds after_turn = kAfterHalt + Isolation::kMaxAlone;
  EXPECT_EQ(isolation.decide(second, after_turn, kAfterHalt), Decision::send);
  EXPECT_EQ(isolation.started(second, after_turn), &first);
  EXPECT_FALSE(first.alone);
}

}  // namespace
}  // namespace peercore::outbox
