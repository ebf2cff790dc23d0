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

// Recipient 1 has one message, and recipient 2 has `others`. Returns whether the first one's delivery is urgent.
bool is_urgent_beside(std::size_t others, Seconds took, Seconds head_start_of_other = {}) {
  ScheduleRig rig;
  rig.begin_claim();
  rig.claimed(std::vector<RecipientId>(others, 2));
  static_cast<void>(rig.schedule.start(ScheduleRig::kNow - head_start_of_other));
  rig.schedule.changed(1);
  rig.begin_claim();
  rig.claimed({1});
  Lease& lease = *rig.schedule.start(ScheduleRig::kNow).send.at(0);
  rig.schedule.sent(lease, took, /*is_delivered=*/true);
  rig.schedule.add_to_batch(lease, /*may_overlap=*/true);
  return rig.schedule.is_batch_urgent();
}

TEST(Schedule, ABatchWaitsOnlyForFastSendsToRecipientsWithABacklog) {
  constexpr Seconds kSlow = 2 * ScheduleRig::kFastSend;
  EXPECT_FALSE(is_urgent_beside(2, Seconds{}));
  EXPECT_TRUE(is_urgent_beside(1, Seconds{}));
  EXPECT_TRUE(is_urgent_beside(2, kSlow));
  EXPECT_TRUE(is_urgent_beside(2, Seconds{}, kSlow)) << "the other send hangs";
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

TEST(Schedule, ARecipientGetsItsShareOfTheSlotsUntilTheOthersTurnOutToNeedNone) {
  ScheduleRig rig(/*in_order=*/false);
  rig.begin_claim();
  rig.claimed({1, 1});
  for (const RecipientId other : {2U, 3U, 4U}) {
    rig.schedule.changed(other);
  }
  const Schedule::Started started = rig.schedule.start(ScheduleRig::kNow);
  EXPECT_EQ(started.send.size(), 1U);
  EXPECT_TRUE(started.is_waiting);
  EXPECT_EQ(rig.begin_claim().size(), 3U);
  rig.claimed({});
  EXPECT_TRUE(rig.schedule.can_start()) << "its first send may hang";
  EXPECT_EQ(rig.schedule.start(ScheduleRig::kNow).send.size(), 1U);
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
