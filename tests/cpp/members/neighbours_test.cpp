#include "members/one_member.hpp"

namespace peercore::members::testing {
namespace {

TEST_F(MembershipTest, OnlySuccessorsThatListenAreDialled) {
  for (std::uint64_t number = 1; number < 12; ++number) {
    hear(record_of(number, 1, 1, number < 5));
  }
  const std::vector<Id> dials = member.poll().dials;
  ASSERT_EQ(dials.size(), 2U);
  EXPECT_TRUE(dials[0][3] < 5 && dials[1][3] < 5);
}

TEST_F(MembershipTest, APeerWithoutARecordBecomesNoNeighbour) {
  ASSERT_TRUE(receive({Kind::welcome}) && receive(kFirstAck));
  EXPECT_FALSE(member.is_in_contact(id_of(1)));
}

}  // namespace
}  // namespace peercore::members::testing
