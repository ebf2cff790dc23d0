#include "outbox/schedule_fixture.hpp"

namespace peercore::outbox {
namespace {

TEST(Schedule, ABatchIsUrgentOnceARecipientHasNothingElseToSend) {
  ScheduleRig rig;
  rig.begin_claim();
  rig.claimed({1, 1});
  rig.deliver();
  EXPECT_TRUE(rig.schedule.has_batch());
  EXPECT_FALSE(rig.schedule.is_batch_urgent());
  rig.deliver();
  EXPECT_TRUE(rig.schedule.is_batch_urgent());
  EXPECT_EQ(rig.schedule.take_batch().size(), 2U);
  EXPECT_FALSE(rig.schedule.has_batch() || rig.schedule.is_batch_urgent());
}

TEST(Schedule, ReturnsEachLeaseOnceAndForgetsItsRecipient) {
  ScheduleRig rig;
  rig.begin_claim();
  rig.claimed({1, 2});
  rig.deliver();
  EXPECT_TRUE(rig.schedule.take_gone().empty());
  const Leases batch = rig.schedule.take_batch();
  rig.finish(batch);
  EXPECT_EQ(rig.schedule.take_gone(), batch);
  EXPECT_TRUE(rig.schedule.take_gone().empty());
  EXPECT_FALSE(rig.schedule.knows(1));
  EXPECT_EQ(rig.schedule.max_known(), 0);
}

TEST(Schedule, ADeliveryThatEndsAPauseLeadsToAClaim) {
  ScheduleRig rig(/*in_order=*/false);
  rig.begin_claim();
  rig.claimed({1, 1});
  const Leases sent = rig.schedule.start(ScheduleRig::kNow).send;
  rig.schedule.sent(*sent[0], Seconds{}, /*is_delivered=*/false);
  rig.schedule.note_health(1, {.pause = Seconds{1}, .ends_with_delivery = true}, ScheduleRig::kNow);
  EXPECT_TRUE(rig.schedule.finished(*sent[0], Outcome::retry).empty());
  EXPECT_FALSE(rig.schedule.wants_claim());
  rig.schedule.sent(*sent[1], Seconds{}, /*is_delivered=*/true);
  EXPECT_THAT(rig.begin_claim(), testing::ElementsAre(1));
}

}  // namespace
}  // namespace peercore::outbox
