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

}  // namespace
}  // namespace peercore::outbox
