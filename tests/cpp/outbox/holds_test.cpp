#include "peercore/outbox/holds.hpp"

#include "gmock/gmock.h"
#include "gtest/gtest.h"

namespace peercore::outbox {
namespace {

using testing::ElementsAre;
using testing::IsEmpty;

constexpr Seconds kFailedAt{1000.0};
constexpr Health kNoConnection{.pause = Seconds{1.0}, .is_pause_optional = true, .ends_with_delivery = true};
constexpr Health kRetryAfter{.pause = Seconds{5.0}};

TEST(Holds, APauseEndsWhenItsTimeIsUp) {
  Holds holds;
  holds.note(1, kRetryAfter, kFailedAt);
  holds.note(2, kNoConnection, kFailedAt);
  EXPECT_THAT(holds.resume(kFailedAt + Seconds{0.5}), IsEmpty());
  EXPECT_THAT(holds.resume(kFailedAt + Seconds{1.0}), ElementsAre(2));
  EXPECT_EQ(holds.next_resume(), kFailedAt + Seconds{5.0});
  EXPECT_THAT(holds.held(), ElementsAre(1));
}

TEST(Holds, APauseEndsWhenTheClockIsSetBackFar) {
  Holds holds;
  holds.note(1, kRetryAfter, kFailedAt);
  EXPECT_THAT(holds.resume(kFailedAt - Holds::kMaxPause), ElementsAre(1));
}

TEST(Holds, ADeliveryEndsAPauseThatAFailureToConnectHasCaused) {
  Holds holds;
  holds.note(1, kNoConnection, kFailedAt);
  holds.note_delivery(1);
  EXPECT_FALSE(holds.is_held(1));
}

TEST(Holds, NoDeliveryEndsAPauseInWhichTheRecipientHasAskedForADelay) {
  for (const auto& [first, second] : {std::pair(kRetryAfter, kNoConnection), std::pair(kNoConnection, kRetryAfter)}) {
    Holds holds;
    holds.note(1, first, kFailedAt);
    holds.note(1, second, kFailedAt);
    holds.note_delivery(1);
    EXPECT_THAT(holds.end_optional_pauses(), IsEmpty());
    EXPECT_THAT(holds.resume(kFailedAt + Seconds{4.0}), IsEmpty());
    EXPECT_TRUE(holds.is_paused(1));
  }
}

TEST(Holds, ARecipientStaysStalledUntilASendShowsOtherwise) {
  Holds holds;
  holds.note(1, {.is_stalled = true}, kFailedAt);
  holds.park(1);
  holds.lift(1);
  holds.note(1, {}, kFailedAt);
  EXPECT_TRUE(holds.is_stalled(1));
  holds.park(1);
  holds.note_delivery(1);
  EXPECT_FALSE(holds.is_stalled(1) || holds.is_held(1));
  EXPECT_EQ(holds.size(), 0);
}

}  // namespace
}  // namespace peercore::outbox
