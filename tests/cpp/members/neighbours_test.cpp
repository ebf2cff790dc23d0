#include <set>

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

class GreetingTest : public MembershipTest, public ::testing::WithParamInterface<Kind> {};
INSTANTIATE_TEST_SUITE_P(Kinds, GreetingTest, ::testing::Values(Kind::hello, Kind::welcome));

TEST_P(GreetingTest, ANewContactLearnsTheDoubtsThatNobodyWasTold) {
  hear(record_of(1));
  hear(record_of(2));
  for (const Id& id : member.poll().dials) {
    member.on_link(id, false);
  }
  ASSERT_TRUE(member.poll().frames.empty());

  ASSERT_TRUE(receive({GetParam()}));

  const Effects effects = member.poll();
  ASSERT_EQ(effects.frames.size(), 1U);
  std::set<Id> doubted;
  for (const Item& item : parse(effects.frames[0].second).value_or(std::vector<Item>())) {
    if (item.kind == Kind::news && item.state.status == Status::doubted) {
      doubted.insert(item.id);
    }
  }
  EXPECT_EQ(doubted, (std::set{id_of(1), id_of(2)}));
}

}  // namespace
}  // namespace peercore::members::testing
