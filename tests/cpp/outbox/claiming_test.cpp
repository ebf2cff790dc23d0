#include "outbox/schedule_fixture.hpp"

namespace peercore::outbox {
namespace {

using testing::ElementsAre;

// Recipient 1 has had a full claim, all of which is delivered and in the batch.
void deliver_full_claim(ScheduleRig& rig, std::vector<Claim::Suspect> suspects = {}) {
  rig.begin_claim();
  rig.claimed({1, 1}, std::move(suspects));
  while (rig.deliver() > 0) {
  }
}

TEST(Claiming, AClaimMayDirectlyFollowTheRecordOfARecipientsLastLeases) {
  for (const bool in_order : {true, false}) {
    ScheduleRig rig(in_order);
    deliver_full_claim(rig);
    EXPECT_FALSE(rig.schedule.wants_claim());
    const Leases batch = rig.schedule.take_batch();
    EXPECT_THAT(rig.begin_claim(), ElementsAre(1));
    rig.claimed({1});
    EXPECT_EQ(rig.deliver(), 0U) << "its slots are taken until the record has succeeded";
    rig.finish(batch);
    EXPECT_EQ(rig.deliver(), 1U);
  }
}

TEST(Claiming, WithoutOrderAClaimMayFollowTheRecordThatFreesAllSlots) {
  ScheduleRig rig(/*in_order=*/false);
  rig.begin_claim();
  rig.claimed({1, 2, 3, 4});
  EXPECT_EQ(rig.deliver(), 4U);
  rig.schedule.changed(1);
  EXPECT_FALSE(rig.schedule.wants_claim());
  const Leases batch = rig.schedule.take_batch();
  EXPECT_THAT(rig.begin_claim(), ElementsAre(1));
  rig.claimed({1});
  EXPECT_EQ(rig.deliver(), 0U);
  rig.schedule.changed(2);
  EXPECT_FALSE(rig.schedule.wants_claim()) << "the record may be failing";
  rig.finish(batch);
  EXPECT_EQ(rig.deliver(), 1U);
}

TEST(Claiming, WithoutOrderAScanWaitsForTheRecordThatFreesAllSlots) {
  ScheduleRig rig(/*in_order=*/false);
  rig.begin_claim();
  rig.claimed({1, 2, 3, 4});
  EXPECT_EQ(rig.deliver(), 4U);
  rig.schedule.poll();
  const Leases batch = rig.schedule.take_batch();
  EXPECT_FALSE(rig.schedule.wants_claim());
  rig.finish(batch);
  EXPECT_TRUE(rig.schedule.wants_claim());
}

TEST(Claiming, ARecipientThatSuchAClaimHasSkippedIsNamedAgainOnceItIsRecorded) {
  ScheduleRig rig;
  deliver_full_claim(rig);
  const Leases batch = rig.schedule.take_batch();
  rig.begin_claim();
  rig.claimed({});
  EXPECT_FALSE(rig.schedule.wants_claim()) << "the record may be failing";
  rig.finish(batch);
  EXPECT_THAT(rig.begin_claim(), ElementsAre(1));
  rig.claimed({});
  EXPECT_TRUE(rig.schedule.is_idle());
}

TEST(Claiming, NoClaimFollowsARecordWhileTheRecipientHasOtherLeases) {
  ScheduleRig rig;
  rig.begin_claim();
  rig.claimed({1, 1});
  rig.deliver();
  EXPECT_EQ(rig.schedule.take_batch().size(), 1U);
  EXPECT_FALSE(rig.schedule.wants_claim());
}

TEST(Claiming, ARecipientWithASuspectIsForgottenBeforeItsNextClaim) {
  ScheduleRig rig;
  deliver_full_claim(rig, {{.message_id = "0"}});
  rig.finish(rig.schedule.take_batch());
  rig.deliver();
  const Leases batch = rig.schedule.take_batch();
  EXPECT_FALSE(rig.schedule.wants_claim()) << "or its sends would never overlap again";
  rig.finish(batch);
  EXPECT_TRUE(rig.schedule.wants_claim());
}

TEST(Claiming, RecipientsShareTheFreeBytesAndEachKeepsAMinimum) {
  ScheduleRig rig;
  EXPECT_EQ(rig.schedule.begin_claim()->bytes_per_recipient, Schedule::kLeasedBytes / 8);
  rig.message_bytes = Schedule::kLeasedBytes / 2;
  rig.claimed({1});
  rig.schedule.changed(2);
  EXPECT_EQ(rig.schedule.begin_claim()->bytes_per_recipient, Schedule::kLeasedBytes / 4);
  rig.claimed({2});
  rig.schedule.changed(3);
  EXPECT_EQ(rig.schedule.begin_claim()->bytes_per_recipient, Schedule::kLeasedBytes / 16);
  rig.claimed({});

  rig.deliver();
  rig.finish(rig.schedule.take_batch());
  const ClaimPlan* const plan = rig.schedule.begin_claim();
  ASSERT_NE(plan, nullptr) << "the bytes have ended both claims, so more messages may follow";
  EXPECT_EQ(plan->named.size(), 2);
  EXPECT_EQ(plan->bytes_per_recipient, Schedule::kLeasedBytes / 4);
}

TEST(Claiming, WithoutOrderAndFreeBytesOnlyARecipientWithoutASendIsClaimed) {
  ScheduleRig rig(/*in_order=*/false);
  rig.begin_claim();
  rig.message_bytes = Schedule::kLeasedBytes;
  rig.claimed({1});
  EXPECT_EQ(rig.schedule.start(ScheduleRig::kNow).send.size(), 1U);
  EXPECT_FALSE(rig.schedule.wants_claim());
  rig.schedule.changed(2);
  EXPECT_THAT(rig.begin_claim(), ElementsAre(2));
  rig.claimed({});
  rig.schedule.poll();
  EXPECT_THAT(rig.schedule.begin_claim()->excluded, ElementsAre(1));
}

}  // namespace
}  // namespace peercore::outbox
