#include "members/one_member.hpp"

namespace peercore::members::testing {
namespace {

TEST_F(MembershipTest, OnlyTheAckOfThePendingPingIsTimed) {
  hear(record_of(1));
  ASSERT_TRUE(receive({Kind::welcome}) && receive({.kind = Kind::ack, .serial = 77}));
  wait(1);
  receive(kFirstAck);
  EXPECT_EQ(member.round_trip(id_of(1)), Seconds{1});
}

TEST_F(MembershipTest, ANeighbourIsNotGoneWhileItsLinkIsOpen) {
  join();
  hear(record_of(1), Status::gone, 0, 2);
  wait(1);
  EXPECT_EQ(status(1), Status::suspect);
  member.on_link(id_of(1), false);
  wait(1);
  EXPECT_EQ(status(1), Status::gone);
}

TEST_F(MembershipTest, ConfirmationsShortenASuspicion) {
  for (const std::uint32_t number : {1U, 2U, 7U}) {
    hear(record_of(number));
    receive({Kind::news, 0, id_of(number), {1, 1, 0, number, Status::suspect}});  // 7 has three accusers' bits
  }
  wait(4);
  EXPECT_EQ(status(7), Status::dead);
  EXPECT_EQ(status(1), Status::suspect);
}

}  // namespace
}  // namespace peercore::members::testing
