#include "peercore/routing/balancer.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <map>
#include <numeric>
#include <set>
#include <vector>

namespace peercore::routing {
namespace {

using ::testing::ElementsAre;
using AgentId = Balancer::AgentId;

// One fleet, whose agents have the ids 0, 1, 2 and so on.
class Balancing : public ::testing::Test {
 protected:
  void list(std::uint32_t agents, std::uint32_t capacity = Balancer::kUnlimited) {
    while (listing_.size() < agents) {
      listing_.push_back(
          {.agent = balancer_.add_agent(Balancer::hash_of(std::to_string(listing_.size()))), .capacity = capacity});
    }
    balancer_.advance(Seconds{0});
    balancer_.set_members(fleet_, listing_);
  }
  Balancer::Send begin(const Balancer::Request& request = {}) { return balancer_.choose(fleet_, request).send.value(); }
  AgentId run() {
    const AgentId agent = begin().agent;
    balancer_.end_send(agent, true);
    return agent;
  }
  std::set<AgentId> agents_of(int jobs) {
    std::set<AgentId> agents;
    for (int i = 0; i < jobs; ++i) {
      agents.insert(run());
    }
    return agents;
  }
  void fail(AgentId agent, Seconds until) {
    balancer_.suspect(agent, until);
    balancer_.end_send(agent, false);
  }
  bool must_wait() {
    const Balancer::Choice choice = balancer_.choose(fleet_, {});
    return !choice.send && choice.should_wait;
  }

  Balancer balancer_;
  Balancer::FleetId fleet_ = balancer_.add_fleet(1);
  std::vector<Balancer::Listed> listing_;
};

TEST_F(Balancing, IdleAgentsTakeTurnsAndABusyOneIsSkipped) {
  list(3);
  EXPECT_THAT((std::vector{run(), run(), run(), run()}), ElementsAre(0, 1, 2, 0));
  balancer_.begin_send(1);
  EXPECT_THAT((std::vector{run(), run(), run()}), ElementsAre(2, 0, 2));
}

TEST_F(Balancing, AnAgentThatIsListedTwiceHasOneTurn) {
  list(2);
  balancer_.set_members(fleet_, std::vector{listing_[1], listing_[1], listing_[0]});
  EXPECT_EQ(balancer_.size(fleet_), 2U);
  EXPECT_THAT((std::vector{begin().agent, begin().agent}), ::testing::UnorderedElementsAre(0, 1));
}

TEST_F(Balancing, AFreeSlotGoesToTheOldestCallOfAnyCapabilityOfItsAgent) {
  list(2, 1);
  const Balancer::FleetId other = balancer_.add_fleet(2);
  balancer_.set_members(other, std::vector{listing_[1]});
  begin();
  begin();
  ASSERT_TRUE(must_wait());
  balancer_.join(other, {.number = 10}, {});
  balancer_.join(fleet_, {.number = 11}, {});
  balancer_.join(fleet_, {.number = 12}, {});

  balancer_.end_send(0, true);
  EXPECT_EQ(balancer_.next_grant().value().place.number, 11U);
  balancer_.end_send(1, true);
  EXPECT_EQ(balancer_.next_grant().value().place.number, 10U);
  EXPECT_FALSE(balancer_.next_grant());
}

TEST_F(Balancing, ARefusalLimitsAnAgentToItsOtherSendsForAWhile) {
  list(1);
  begin();
  balancer_.refuse(0, begin().number, Seconds{2});
  balancer_.end_send(0, false);
  EXPECT_TRUE(must_wait());
  balancer_.end_send(0, true);
  begin();
  EXPECT_TRUE(must_wait());
  EXPECT_EQ(balancer_.next_expiry(), Seconds{2});
  balancer_.advance(Seconds{2});
  EXPECT_FALSE(must_wait());
}

TEST_F(Balancing, ARefusalThatCrossesAReplyLeavesTheFreedSlot) {
  list(1);
  begin();
  const Balancer::Send refused = begin();
  balancer_.end_send(0, true);
  balancer_.refuse(0, refused.number, Seconds{2});
  balancer_.end_send(0, false);
  begin();
  EXPECT_TRUE(must_wait());
}

TEST_F(Balancing, ALimitGrowsInStepsAfterARefusal) {
  list(1, 10);
  balancer_.refuse(0, begin().number, Seconds{2});
  balancer_.end_send(0, false);
  std::vector<int> steps;
  while (const auto expiry = balancer_.next_expiry()) {
    balancer_.advance(*expiry);
    for (steps.push_back(0); !must_wait();) {
      ++steps.back();
    }
  }
  EXPECT_THAT(steps, ElementsAre(1, 2, 4, 3));
}

TEST_F(Balancing, AnEjectedAgentGetsNoJobWhileAnotherIsListed) {
  list(2, 1);
  balancer_.eject(fleet_, 0, Seconds{10});
  EXPECT_EQ(begin().agent, 1U);
  ASSERT_TRUE(must_wait());
  balancer_.join(fleet_, {.number = 10}, {});
  EXPECT_FALSE(balancer_.next_grant());
  fail(1, Seconds{1});
  EXPECT_FALSE(balancer_.next_grant().value().send);
  const std::vector<AgentId> tried{1};
  EXPECT_FALSE(balancer_.choose(fleet_, {.is_retry = true, .tried = tried}).send);
  balancer_.block(1, Seconds{10});
  EXPECT_FALSE(balancer_.choose(fleet_, {}).send);
  balancer_.set_members(fleet_, std::vector{listing_[0]});
  EXPECT_EQ(begin().agent, 0U);
}

TEST_F(Balancing, OnlyAnotherHealthyAgentIsASubstitute) {
  list(1, 1);
  EXPECT_FALSE(balancer_.has_substitute(fleet_, 0));
  list(3, 1);
  balancer_.eject(fleet_, 1, Seconds{10});
  balancer_.begin_send(2);
  EXPECT_TRUE(balancer_.has_substitute(fleet_, 0));
  fail(2, Seconds{1});
  EXPECT_FALSE(balancer_.has_substitute(fleet_, 0));
  EXPECT_TRUE(balancer_.has_substitute(fleet_, 2));
  balancer_.advance(Seconds{2});
  EXPECT_FALSE(balancer_.has_substitute(fleet_, 0));
  balancer_.begin_send(2);
  balancer_.end_send(2, true);
  EXPECT_TRUE(balancer_.has_substitute(fleet_, 0));
}

TEST_F(Balancing, NoCallWaitsForAgentsThatAreDown) {
  list(1, 1);
  begin();
  balancer_.join(fleet_, {.number = 10}, {});
  fail(0, Seconds{1});
  EXPECT_FALSE(balancer_.next_grant().value().send);
  EXPECT_EQ(begin().agent, 0U);
  EXPECT_FALSE(must_wait());
}

TEST_F(Balancing, AJobThatManyAgentsHaveThrottledGetsOnlyOffers) {
  list(Balancer::kMaxThrottlers + 1);
  std::vector<AgentId> throttlers(Balancer::kMaxThrottlers);
  std::iota(throttlers.begin(), throttlers.end(), 0);
  balancer_.join(fleet_, {.number = 10}, {.throttlers = throttlers});
  EXPECT_FALSE(balancer_.next_grant());
  const AgentId freed = run();
  EXPECT_EQ(balancer_.next_grant().value().send.value().agent, freed);
}

TEST_F(Balancing, AMembersMarkOfErrorsEndsWhenItLeavesOrMoves) {
  list(2);
  balancer_.set_has_errors(fleet_, 0, true);
  balancer_.set_has_errors(fleet_, 1, true);
  balancer_.set_members(fleet_, std::vector{listing_[1]});
  balancer_.set_members(fleet_, listing_);
  EXPECT_FALSE(balancer_.has_errors(fleet_, 0));
  EXPECT_TRUE(balancer_.has_errors(fleet_, 1));
  balancer_.renew_agent(1);
  EXPECT_FALSE(balancer_.has_errors(fleet_, 1));
}

TEST_F(Balancing, ALargeFleetRotatesThroughAFewAgentsAndUsesAllForABurst) {
  list(500);
  const std::set<AgentId> rotation = agents_of(1000);
  EXPECT_EQ(rotation.size(), Balancer::kMaxRotation);
  std::set<AgentId> burst;
  for (int i = 0; i < 500; ++i) {
    burst.insert(begin().agent);
  }
  EXPECT_EQ(burst.size(), 500U);
  for (const AgentId agent : burst) {
    balancer_.end_send(agent, true);
  }
  EXPECT_EQ(agents_of(1000), rotation);
}

TEST_F(Balancing, TheRotationIsNotTheAgentsThatRegisteredFirst) {
  for (std::uint32_t agents = 1; agents <= 320; ++agents) {
    list(agents);
    run();
  }
  const std::set<AgentId> rotation = agents_of(100);
  EXPECT_EQ(rotation.size(), Balancer::kMaxRotation);
  EXPECT_LT(std::ranges::count_if(rotation, [](AgentId agent) { return agent < 32; }), 12);
}

TEST_F(Balancing, ASpareReplacesAFailedAgentOnceTheFailureIsOld) {
  list(100);
  agents_of(100);
  const AgentId failed = begin().agent;
  fail(failed, Seconds{1});
  EXPECT_EQ(agents_of(100).size(), Balancer::kMaxRotation - 1);
  balancer_.advance(Seconds{1});
  const std::set<AgentId> rotation = agents_of(100);
  EXPECT_EQ(rotation.size(), Balancer::kMaxRotation);
  EXPECT_FALSE(rotation.contains(failed));
}

TEST_F(Balancing, RareCallsSearchAFleetThatIsDownWithoutRepeatingThemselves) {
  list(100);
  std::set<AgentId> tried;
  for (int second = 0; second < 100; ++second) {
    balancer_.advance(Seconds{second});
    const AgentId agent = begin().agent;
    tried.insert(agent);
    fail(agent, Seconds{second + 0.5});
  }
  EXPECT_EQ(tried.size(), 100U);
}

TEST_F(Balancing, TheLastAttemptPrefersABusyAgentThatWorksToAnUntriedOne) {
  list(100);
  const AgentId working = run();
  balancer_.begin_send(working);
  EXPECT_NE(begin({.is_retry = true}).agent, working);
  EXPECT_EQ(begin({.is_retry = true, .is_last = true}).agent, working);
}

TEST_F(Balancing, TheOrderedPoliciesIgnoreLimitsAndSkipOpenBreakersOnARetry) {
  list(3, 1);
  const auto next = [&](Balancer::Policy policy) { return begin({.policy = policy}).agent; };
  using enum Balancer::Policy;
  EXPECT_THAT((std::vector{next(round_robin), next(round_robin), next(round_robin), next(round_robin)}),
              ElementsAre(0, 1, 2, 0));
  EXPECT_THAT((std::vector{next(first), next(first)}), ElementsAre(0, 0));
  balancer_.block(1, Seconds{1});
  const std::vector<AgentId> tried{0};
  for (const Balancer::Policy policy : {first, round_robin}) {
    EXPECT_EQ(begin({.policy = policy, .is_retry = true, .tried = tried}).agent, 2U);
  }
}

TEST_F(Balancing, AnAgentIsKeptWhileItIsListedOrHasARunningSend) {
  list(3);
  balancer_.begin_send(1);
  balancer_.suspect(2, Seconds{5});
  balancer_.set_members(fleet_, std::vector{listing_[0]});
  EXPECT_THAT(balancer_.remove_unused_agents(), ElementsAre(2));
  EXPECT_FALSE(balancer_.next_expiry());
  balancer_.end_send(1, true);
  balancer_.remove_fleet(fleet_);
  EXPECT_THAT(balancer_.remove_unused_agents(), ElementsAre(0, 1));
}

}  // namespace
}  // namespace peercore::routing
