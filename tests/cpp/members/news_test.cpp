#include <limits>

#include "members/one_member.hpp"

namespace peercore::members::testing {
namespace {

TEST_F(MembershipTest, TheHighestIncarnationIsRefutedWithANewRecord) {
  hear(record_of(0), Status::left, std::numeric_limits<std::uint32_t>::max());
  EXPECT_EQ(member.own().state, (State{1, 2}));
}

TEST_F(MembershipTest, ANewRunOutbidsAPredecessorWithAFastClock) {
  hear(record_of(0, 50));
  EXPECT_EQ(member.own().state.rank, 51U);
  EXPECT_FALSE(member.newer_run());
}

TEST_F(MembershipTest, ARunThatHasJoinedStandsByUntilItsSuccessorEnds) {
  join();
  hear(record_of(0, 50));
  EXPECT_TRUE(member.newer_run() && !member.is_in_contact(id_of(1)));
  hear(record_of(0, 50), Status::left);
  EXPECT_FALSE(member.newer_run());
  EXPECT_EQ(member.own().state.rank, 51U);
}

TEST_F(MembershipTest, TheOlderRunCannotHideTheNewer) {
  hear(record_of(2, 2));
  hear(record_of(2, 1, 9), Status::left);
  EXPECT_EQ(status(2), Status::alive);
}

TEST_F(MembershipTest, ALastingDifferenceIsRepairedEverMoreRarely) {
  join();
  for (int ping = 0; ping < 128; ++ping) {
    receive({Kind::ping, 12345});
  }
  EXPECT_EQ(member.counters().repairs, 7U);
}

}  // namespace
}  // namespace peercore::members::testing
