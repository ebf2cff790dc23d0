#include "members/one_member.hpp"

namespace peercore::members::testing {
namespace {

TEST_F(MembershipTest, ARecordMustBeTheOneThatWasAnnounced) {
  EXPECT_FALSE(receive({Kind::news, 0, id_of(2), {1, 1}, record_of(3)->bytes}));
  EXPECT_FALSE(receive({Kind::news, 0, id_of(2), {1, 9}, record_of(2)->bytes}));
  EXPECT_EQ(member.table().living(), 1U);
}

TEST_F(MembershipTest, TimeInWhichTheDriverWasBlockedDoesNotCount) {
  join();
  hear(record_of(1), Status::suspect, 0, 2);
  now += Seconds{20};
  wait(1);
  EXPECT_EQ(status(1), Status::suspect);
}

}  // namespace
}  // namespace peercore::members::testing
