#include "peercore/outbox/rounds.hpp"

#include "gtest/gtest.h"

namespace peercore::outbox {
namespace {

constexpr Rounds::Found kFullOfRetries{.was_named = true, .is_full = true, .ends_with_retry = true};

TEST(Rounds, EverySecondClaimBelongsToTheRoundUntilOneIsShort) {
  Rounds rounds;
  EXPECT_FALSE(rounds.claimed(1, kFullOfRetries, Seconds{10}));
  EXPECT_EQ(rounds.due_by(1), Seconds{10});
  EXPECT_TRUE(rounds.claimed(1, kFullOfRetries, Seconds{11}));
  EXPECT_EQ(rounds.due_by(1), std::nullopt);
  EXPECT_FALSE(rounds.claimed(1, kFullOfRetries, Seconds{12}));
  EXPECT_EQ(rounds.due_by(1), Seconds{10});
  EXPECT_TRUE(rounds.claimed(1, {.was_named = true}, Seconds{13}));
  EXPECT_EQ(rounds.size(), 0);
}

TEST(Rounds, AClaimThatReachesNewMessagesBeginsNone) {
  Rounds rounds;
  EXPECT_FALSE(rounds.claimed(1, {.was_named = true, .is_full = true}, Seconds{10}));
  EXPECT_FALSE(rounds.contains(1));
}

}  // namespace
}  // namespace peercore::outbox
