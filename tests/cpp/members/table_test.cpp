#include "members/one_member.hpp"

namespace peercore::members::testing {
namespace {

TEST_F(MembershipTest, ANeighbourThatInventsMembersDisplacesOnlyItsOwn) {
  hear(record_of(2), Status::alive, 0, 2);
  for (std::uint64_t number = 10; number < 40; ++number) {
    hear(record_of(number, 1, 1, true, kMaxRecordBytes));
  }
  hear(record_of(3, 1, 1, true, kMaxRecordBytes), Status::alive, 0, 2);
  EXPECT_TRUE(lists(2) && lists(3));
  EXPECT_EQ(member.table().living(), 17U);
}

TEST_F(MembershipTest, AForgottenMemberComesBackOnlyByRefuting) {
  hear(record_of(2));
  hear(record_of(2), Status::dead);
  EXPECT_EQ(status(2), Status::doubted);
  wait(45);
  hear(record_of(2));
  EXPECT_FALSE(lists(2));
  hear(record_of(2), Status::alive, 1);
  EXPECT_EQ(status(2), Status::alive);
}

}  // namespace
}  // namespace peercore::members::testing
