#include <gtest/gtest.h>

#include <limits>

#include "members/plain_records.hpp"

namespace peercore::members::testing {
namespace {

class MembershipTest : public ::testing::Test {
 protected:
  bool receive(const Item& item, std::uint64_t from = 1) {
    std::string frame;
    append(frame, item);
    return member.on_frame(id_of(from), frame);
  }
  void hear(const RecordPtr& record, Status status = Status::alive, std::uint32_t incarnation = 0,
            std::uint64_t from = 1) {
    const State state{record->rank, record->version, incarnation, 0, status};
    ASSERT_TRUE(receive({Kind::news, 0, record->id, state, record->bytes}, from));
  }
  void join() {
    hear(record_of(1));
    ASSERT_TRUE(receive({Kind::welcome}) && receive({Kind::ack}));
  }
  void wait(int seconds) {
    for (int step = 0; step < 4 * seconds; ++step) {
      member.advance(now += Seconds{0.25});
      static_cast<void>(member.poll());
    }
  }
  [[nodiscard]] bool lists(std::uint64_t number) const { return member.table().find(id_of(number)) != nullptr; }
  [[nodiscard]] Status status(std::uint64_t number) const {
    return member.table().all().at(id_of(number)).state.status;
  }

  PlainMember member{record_of(0)};
  Seconds now{};
};

TEST_F(MembershipTest, ARecordMustBeTheOneThatWasAnnounced) {
  EXPECT_FALSE(receive({Kind::news, 0, id_of(2), {1, 1}, record_of(3)->bytes}));
  EXPECT_FALSE(receive({Kind::news, 0, id_of(2), {1, 9}, record_of(2)->bytes}));
  EXPECT_EQ(member.table().living(), 1U);
}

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

TEST_F(MembershipTest, ANeighbourIsNotGoneWhileItsLinkIsOpen) {
  join();
  hear(record_of(1), Status::gone, 0, 2);
  wait(1);
  EXPECT_EQ(status(1), Status::suspect);
  member.on_link(id_of(1), false);
  wait(1);
  EXPECT_EQ(status(1), Status::gone);
}

TEST_F(MembershipTest, TheHighestIncarnationIsRefutedWithANewRecord) {
  hear(record_of(0), Status::left, std::numeric_limits<std::uint32_t>::max());
  EXPECT_EQ(member.own().state, (State{1, 2}));
}

TEST_F(MembershipTest, ANewRunOutbidsAPredecessorWithAFastClock) {
  hear(record_of(0, 50));
  EXPECT_EQ(member.own().state.rank, 51U);
  EXPECT_FALSE(member.rival());
}

TEST_F(MembershipTest, ARunThatHasJoinedStandsByUntilItsSuccessorEnds) {
  join();
  hear(record_of(0, 50));
  EXPECT_TRUE(member.rival() && !member.is_in_contact(id_of(1)));
  hear(record_of(0, 50), Status::left);
  EXPECT_FALSE(member.rival());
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
