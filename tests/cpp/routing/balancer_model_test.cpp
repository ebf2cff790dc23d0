// Random events on a balancer, beside a model that computes every answer by scanning all agents and calls.

#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <map>
#include <random>
#include <ranges>
#include <set>
#include <string>
#include <vector>

#include "peercore/routing/balancer.hpp"

namespace peercore::routing {
namespace {

class BalancerModel {
 public:
  explicit BalancerModel(unsigned seed) : random_(seed), agents_(seed % 4 == 0 ? 60 : 5) {
    for (Agent& agent : agents_) {
      agent.name = random_();
      static_cast<void>(balancer_.add_agent(agent.name));
      agent.capacity = 1 + below(3);
    }
    for (std::uint32_t fleet = 0; fleet < kFleets; ++fleet) {
      static_cast<void>(balancer_.add_fleet(random_()));
      relist(fleet);
    }
    balancer_.advance(Seconds{now_});
  }

  void step() {
    const std::uint32_t event = below(100);
    if (event < 45) {
      call(below(kFleets), 0);
    } else if (event < 80) {
      end_a_send();
    } else if (event < 85) {
      cancel_a_waiting_call();
    } else if (event < 88) {
      send_directly();
    } else if (event < 91) {
      relist(below(kFleets));
    } else {
      pass_time();
    }
    serve();
  }

  // No slot is lost if, once all has ended, each agent takes exactly its capacity again.
  void expect_all_slots() {
    while (!waiting_.empty()) {
      cancel_a_waiting_call();
    }
    for (const Running& send : std::exchange(running_, {})) {
      balancer_.end_send(send.agent, false);
    }
    balancer_.advance(Seconds{now_ + 100});
    EXPECT_FALSE(balancer_.next_expiry());
    std::uint32_t slots = 0;
    for (const std::uint32_t agent : members_[0]) {
      slots += agents_[agent].capacity;
    }
    while (balancer_.choose(0, {}).send) {
      --slots;
    }
    EXPECT_EQ(slots, 0U);
  }

  [[nodiscard]] int grants() const { return grants_; }

 private:
  static constexpr std::uint32_t kFleets = 3;
  enum Tier : std::uint8_t { ready, suspect, blocked, ejected, none };
  struct Agent {
    std::uint32_t capacity = 0, running = 0, refusal_limit = 0;
    Balancer::Hash name = 0;
    Balancer::Number last_success = 0;
    double limited_until = 0, suspect_until = 0, blocked_until = 0;
    std::array<double, kFleets> ejected_until{};
  };
  struct Running {
    std::uint32_t agent, fleet;
    Balancer::Number number, place;
  };

  std::uint32_t below(std::size_t bound) { return static_cast<std::uint32_t>(random_() % bound); }
  double soon() { return now_ + 1 + below(5); }

  [[nodiscard]] Tier tier_of(std::uint32_t fleet, std::uint32_t id) const {
    const Agent& agent = agents_[id];
    if (agent.blocked_until > now_) {
      return blocked;
    }
    return agent.ejected_until[fleet] > now_ ? ejected : agent.suspect_until > now_ ? suspect : ready;
  }
  [[nodiscard]] Tier best_tier(std::uint32_t fleet) const {
    Tier best = none;
    for (const std::uint32_t id : members_[fleet]) {
      best = std::min(best, tier_of(fleet, id));
    }
    return best;
  }
  [[nodiscard]] bool is_worth_waiting(std::uint32_t fleet) const {
    return best_tier(fleet) == ready || best_tier(fleet) == ejected;
  }
  // The agents that could take a job, with their running sends.
  [[nodiscard]] std::map<std::uint32_t, std::uint32_t> takers(std::uint32_t fleet) const {
    std::map<std::uint32_t, std::uint32_t> found;
    const Tier best = best_tier(fleet);
    for (const std::uint32_t id : members_[fleet]) {
      const Agent& agent = agents_[id];
      // Time moves by whole seconds, so only the first step of a limit's growth is seen.
      const std::uint32_t growth = agent.limited_until == now_ ? 1 : 0;
      const bool is_limited = agent.limited_until >= now_ && agent.running >= agent.refusal_limit + growth;
      if (best != blocked && tier_of(fleet, id) == best && agent.running < agent.capacity && !is_limited) {
        found[id] = agent.running;
      }
    }
    return found;
  }
  [[nodiscard]] bool must_wait(std::uint32_t fleet) const { return is_worth_waiting(fleet) && takers(fleet).empty(); }

  // Every fourth call that waits, and every fourth that does not, has an affinity.
  [[nodiscard]] static std::optional<Balancer::Hash> affinity_of(Balancer::Number number) {
    return number % 4 == 3 ? std::optional(Balancer::hash_of(std::to_string(number % 28))) : std::nullopt;
  }

  // What another router would choose, which has only these agents, all idle, and listed in reverse.
  [[nodiscard]] std::uint32_t owner_among(const std::map<std::uint32_t, std::uint32_t>& able,
                                          Balancer::Hash affinity) const {
    Balancer other;
    std::vector<Balancer::Listed> listing;
    std::vector<std::uint32_t> ids;
    for (const std::uint32_t id : able | std::views::keys | std::views::reverse) {
      listing.push_back({.agent = other.add_agent(agents_[id].name)});
      ids.push_back(id);
    }
    const Balancer::FleetId fleet = other.add_fleet(0);
    other.set_members(fleet, listing);
    return ids.at(other.choose(fleet, {.affinity = affinity}).send.value_or(Balancer::Send{}).position);
  }

  void begin(std::uint32_t fleet, const Balancer::Send& send, Balancer::Number place,
             std::optional<Balancer::Hash> affinity) {
    const auto able = takers(fleet);
    ASSERT_TRUE(able.contains(send.agent));
    if (affinity) {
      ASSERT_EQ(send.agent, owner_among(able, *affinity));
    } else {
      ASSERT_EQ(able.at(send.agent), std::ranges::min(able | std::views::values));
    }
    ++agents_[send.agent].running;
    running_.push_back({send.agent, fleet, send.number, place != 0 ? place : send.number});
  }

  void call(std::uint32_t fleet, Balancer::Number place) {
    const std::optional<Balancer::Hash> affinity = affinity_of(below(28));
    const Balancer::Choice choice = balancer_.choose(fleet, {.is_retry = place != 0, .affinity = affinity});
    ASSERT_EQ(choice.send.has_value(), !takers(fleet).empty());
    if (choice.send) {
      begin(fleet, *choice.send, place, affinity);
      return;
    }
    ASSERT_EQ(choice.should_wait, is_worth_waiting(fleet));
    if (choice.should_wait) {
      place = place != 0 ? place : balancer_.next_number();
      balancer_.join(fleet, place, affinity_of(place));
      waiting_[place] = fleet;
    }
  }

  // Each grant goes to the oldest call that need not wait, and afterwards there is none.
  void serve() {
    const auto oldest = [&] {
      std::array<bool, kFleets> waits{};
      for (std::uint32_t fleet = 0; fleet < kFleets; ++fleet) {
        waits[fleet] = must_wait(fleet);
      }
      return std::ranges::find_if(waiting_, [&](const auto& each) { return !waits[each.second]; });
    };
    while (const auto grant = balancer_.next_grant()) {
      const auto expected = oldest();
      ASSERT_NE(expected, waiting_.end());
      const auto [place, fleet] = *expected;
      ASSERT_EQ(grant->place, place);
      ASSERT_EQ(grant->send.has_value(), is_worth_waiting(fleet));
      waiting_.erase(expected);
      if (grant->send) {
        begin(fleet, *grant->send, place, affinity_of(place));
        ++grants_;
      }
    }
    ASSERT_EQ(oldest(), waiting_.end());
  }

  void end_a_send() {
    if (running_.empty()) {
      return;
    }
    std::swap(running_[below(running_.size())], running_.back());
    const Running send = running_.back();
    running_.pop_back();
    Agent& agent = agents_[send.agent];
    const std::uint32_t outcome = send.place == 0 ? 10 : below(20);
    if (outcome < 3) {
      agent.refusal_limit = agent.running - (agent.last_success >= send.number ? 0 : 1);
      balancer_.refuse(send.agent, send.number, Seconds{agent.limited_until = soon()});
    } else if (outcome == 3) {
      balancer_.suspect(send.agent, Seconds{agent.suspect_until = soon()});
    } else if (outcome == 4) {
      balancer_.block(send.agent, Seconds{agent.blocked_until = soon()});
    } else if (outcome == 5 && members_[send.fleet].contains(send.agent)) {
      balancer_.eject(send.fleet, send.agent, Seconds{agent.ejected_until[send.fleet] = soon()});
    }
    serve();
    if (outcome >= 8) {  // the others have failed or were cancelled
      agent.suspect_until = 0;
      agent.last_success = balancer_.next_number();
    }
    --agent.running;
    balancer_.end_send(send.agent, outcome >= 8);
    serve();
    if (outcome < 5) {
      call(send.fleet, send.place);
    }
  }

  void cancel_a_waiting_call() {
    if (!waiting_.empty()) {
      const auto call = std::next(waiting_.begin(), below(waiting_.size()));
      balancer_.leave(call->second, call->first);
      waiting_.erase(call);
    }
  }

  void send_directly() {
    const std::uint32_t agent = below(agents_.size());
    balancer_.begin_send(agent);
    ++agents_[agent].running;
    running_.push_back({agent, 0, 0, 0});
  }

  void relist(std::uint32_t fleet) {
    const std::uint32_t share = below(10) * 10;
    std::vector<Balancer::Listed> listing;
    members_[fleet].clear();
    for (std::uint32_t id = 0; id < agents_.size(); ++id) {
      if (below(100) < share) {
        listing.push_back({id, agents_[id].capacity});
        members_[fleet].insert(id);
      } else {
        agents_[id].ejected_until[fleet] = 0;
      }
    }
    balancer_.set_members(fleet, listing);
  }

  // Like a driver, it wakes the balancer only when that has asked for it. A missing expiry is then a lost wake-up.
  void pass_time() {
    now_ += 1;
    if (const auto expiry = balancer_.next_expiry(); expiry && expiry->count() <= now_) {
      balancer_.advance(Seconds{now_});
    }
  }

  std::mt19937 random_;
  Balancer balancer_;
  double now_ = 1;
  std::vector<Agent> agents_;
  std::array<std::set<std::uint32_t>, kFleets> members_;
  std::vector<Running> running_;                       // a place of 0: a direct send
  std::map<Balancer::Number, std::uint32_t> waiting_;  // the fleet of each place
  int grants_ = 0;
};

TEST(BalancerOnRandomEvents, NoJobWaitsWhileAnAgentCouldTakeItAndNoSlotIsLost) {
  int grants = 0;
  for (unsigned seed = 1; seed <= 40; ++seed) {
    SCOPED_TRACE(seed);
    BalancerModel model(seed);
    for (int step = 0; step < 1000; ++step) {
      ASSERT_NO_FATAL_FAILURE(model.step()) << "step " << step;
    }
    model.expect_all_slots();
    grants += model.grants();
  }
  EXPECT_GT(grants, 1000);
}

}  // namespace
}  // namespace peercore::routing
