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
      call({.fleet = below(kFleets), .priority = below(3), .outlasts_outage = below(4) == 0});
    } else if (event < 80) {
      end_a_send();
    } else if (event < 85) {
      cancel_a_waiting_call();
    } else if (event < 88) {
      send_directly();
    } else if (event < 91) {
      relist(below(kFleets));
    } else if (event < 92) {
      move_an_agent();
    } else {
      pass_time();
    }
    serve();
    for (std::uint32_t fleet = 0; fleet < kFleets; ++fleet) {
      const auto is_ejected = [&](std::uint32_t id) { return agents_[id].ejected_until[fleet] > now_; };
      ASSERT_EQ(static_cast<std::ptrdiff_t>(balancer_.count_ejected(fleet)),
                std::ranges::count_if(members_[fleet], is_ejected));
    }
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

  struct Counts {
    int grants = 0, offers = 0, other_agents = 0, outages_outlasted = 0;
  };
  [[nodiscard]] Counts counts() const { return counts_; }

 private:
  static constexpr std::uint32_t kFleets = 3;
  static constexpr std::uint32_t kNoAgent = 1000;
  enum Tier : std::uint8_t { ready, suspect, blocked, ejected, none };
  struct Agent {
    std::uint32_t capacity = 0, running = 0, refusal_limit = 0;
    Balancer::Hash name = 0;
    Balancer::Number last_success = 0;
    double limited_until = 0, suspect_until = 0, blocked_until = 0;
    std::array<double, kFleets> ejected_until{};
  };
  struct Job {
    std::uint32_t fleet = 0;
    std::int64_t priority = 0;
    bool outlasts_outage = false;
    Balancer::Number number = 0;  // 0 until its first send or wait
    std::set<std::uint32_t> throttlers{};
    bool takes_offers = true;
    bool has_met_outage = false;
  };
  struct Running {
    std::uint32_t agent;
    Balancer::Number number;
    std::optional<Job> job;  // none: a direct send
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
  [[nodiscard]] std::map<std::uint32_t, std::uint32_t> takers(const Job& job) const {
    auto found = takers(job.fleet);
    std::erase_if(found, [&](const auto& each) { return job.throttlers.contains(each.first); });
    return found;
  }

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
    return ids.at(other.choose(fleet, {.affinity = affinity}).send.value_or(Balancer::Send{}).agent);
  }

  void expect_best(const Job& job, std::uint32_t agent, std::optional<Balancer::Hash> affinity) const {
    const auto able = takers(job);
    ASSERT_TRUE(able.contains(agent));
    if (affinity) {
      ASSERT_EQ(agent, owner_among(able, *affinity));
    } else {
      ASSERT_EQ(able.at(agent), std::ranges::min(able | std::views::values));
    }
  }

  void begin(Job job, const Balancer::Send& send) {
    job.number = job.number != 0 ? job.number : send.number;
    ++agents_[send.agent].running;
    running_.push_back({send.agent, send.number, std::move(job)});
  }

  void wait(Job job) {
    job.number = job.number != 0 ? job.number : balancer_.next_number();
    job.has_met_outage = !is_worth_waiting(job.fleet);
    const Balancer::Place place{job.priority, job.number};
    balancer_.join(job.fleet, place,
                   {.affinity = affinity_of(job.number),
                    .outlasts_outage = job.outlasts_outage,
                    .throttlers = {job.throttlers.begin(), job.throttlers.end()},
                    .takes_offers = job.takes_offers});
    waiting_[place] = std::move(job);
  }

  void call(const Job& job) {
    const std::optional<Balancer::Hash> affinity = affinity_of(below(28));
    const Balancer::Choice choice = balancer_.choose(
        job.fleet, {.is_retry = job.number != 0, .affinity = affinity, .outlasts_outage = job.outlasts_outage});
    const auto is_in_line = [&](const Job& other) { return other.fleet == job.fleet && other.throttlers.empty(); };
    const bool must_queue_up = job.outlasts_outage && !is_worth_waiting(job.fleet) &&
                               std::ranges::any_of(waiting_ | std::views::values, is_in_line);
    ASSERT_EQ(choice.send.has_value(), !must_queue_up && !takers(job.fleet).empty());
    if (choice.send) {
      ASSERT_NO_FATAL_FAILURE(expect_best(job, choice.send->agent, affinity));
      begin(job, *choice.send);
      return;
    }
    ASSERT_EQ(choice.should_wait, must_queue_up || is_worth_waiting(job.fleet));
    if (choice.should_wait || job.outlasts_outage) {
      wait(job);
    }
  }

  [[nodiscard]] bool is_offered_a_slot(const Job& job) const {
    return !job.throttlers.empty() && job.takes_offers && offered_ && takers(job.fleet).contains(*offered_);
  }

  // The first call that need not wait any longer. Of the jobs aside, only a fleet's first looks for another agent.
  [[nodiscard]] std::map<Balancer::Place, Job>::const_iterator first_to_serve() const {
    std::array<bool, kFleets> has_outage{}, has_room{}, has_job_aside{};
    for (std::uint32_t fleet = 0; fleet < kFleets; ++fleet) {
      has_outage[fleet] = !is_worth_waiting(fleet);
      has_room[fleet] = !takers(fleet).empty();
    }
    return std::ranges::find_if(waiting_, [&](const auto& each) {
      const Job& job = each.second;
      if (has_outage[job.fleet] || !has_room[job.fleet]) {
        return has_outage[job.fleet] && !job.outlasts_outage;
      }
      if (job.throttlers.empty() || is_offered_a_slot(job)) {
        return true;
      }
      return !std::exchange(has_job_aside[job.fleet], true) && !takers(job).empty();
    });
  }

  void serve() {
    while (const auto grant = balancer_.next_grant()) {
      const auto expected = first_to_serve();
      ASSERT_NE(expected, waiting_.end());
      ASSERT_EQ(grant->place, expected->first);
      const Job job = expected->second;
      waiting_.erase(expected);
      ASSERT_EQ(grant->send.has_value(), is_worth_waiting(job.fleet));
      if (!grant->send) {
        continue;
      }
      ASSERT_EQ(grant->was_aside, !job.throttlers.empty());
      if (is_offered_a_slot(job)) {
        ASSERT_EQ(grant->send->agent, offered_);
        ++counts_.offers;
      } else {
        const auto affinity = grant->was_aside ? std::nullopt : affinity_of(job.number);
        ASSERT_NO_FATAL_FAILURE(expect_best(job, grant->send->agent, affinity));
        ++(grant->was_aside ? counts_.other_agents : counts_.grants);
      }
      counts_.outages_outlasted += job.has_met_outage ? 1 : 0;
      offered_ = offered_ == grant->send->agent ? std::nullopt : offered_;
      begin(job, *grant->send);
    }
    ASSERT_EQ(first_to_serve(), waiting_.end());
    offered_.reset();
  }

  enum Outcome : std::uint8_t { refused, paused, unreached, rejected, throttled, failed, cancelled, succeeded };

  void end_a_send() {
    if (running_.empty()) {
      return;
    }
    std::swap(running_[below(running_.size())], running_.back());
    const Running send = running_.back();
    running_.pop_back();
    constexpr std::array kFailures{refused,   refused,   refused,   paused, unreached, rejected,
                                   throttled, throttled, throttled, failed, cancelled, cancelled};
    const std::uint32_t drawn = below(2 * kFailures.size());
    const Outcome outcome = send.job && drawn < kFailures.size() ? kFailures.at(drawn) : succeeded;
    report(send, outcome);
    serve();
    Agent& agent = agents_[send.agent];
    if (outcome == succeeded) {
      agent.suspect_until = 0;
      agent.last_success = balancer_.next_number();
      offered_ = send.agent;
    }
    --agent.running;
    balancer_.end_send(send.agent, outcome == succeeded);
    serve();
    Job job = send.job.value_or(Job{});
    if (outcome == throttled) {
      job.throttlers.insert(send.agent);
      job.takes_offers = below(4) != 0;
      wait(job);
    } else if (outcome < throttled) {
      job.throttlers.clear();
      call(job);
    }
  }

  void report(const Running& send, Outcome outcome) {
    Agent& agent = agents_[send.agent];
    if (outcome == refused) {
      agent.refusal_limit = agent.running - (agent.last_success >= send.number ? 0 : 1);
      balancer_.refuse(send.agent, send.number, Seconds{agent.limited_until = soon()});
    } else if (outcome == paused) {
      agent.refusal_limit = 0;
      balancer_.pause(send.agent, Seconds{agent.limited_until = soon()});
    } else if (outcome == unreached) {
      balancer_.suspect(send.agent, Seconds{agent.suspect_until = soon()});
    } else if (outcome == rejected) {
      balancer_.block(send.agent, Seconds{agent.blocked_until = soon()});
    } else if (outcome == failed && send.job && members_[send.job->fleet].contains(send.agent)) {
      balancer_.eject(send.job->fleet, send.agent, Seconds{agent.ejected_until[send.job->fleet] = soon()});
    }
  }

  void move_an_agent() {
    const std::uint32_t id = below(agents_.size());
    Agent& agent = agents_[id];
    agent.limited_until = agent.suspect_until = agent.blocked_until = 0;
    agent.ejected_until = {};
    for (Job& job : waiting_ | std::views::values) {
      if (members_[job.fleet].contains(id) && job.throttlers.contains(id)) {
        job.throttlers.erase(id);
        job.throttlers.insert(kNoAgent);  // it stays aside
      }
    }
    balancer_.renew_agent(id);
  }

  void cancel_a_waiting_call() {
    if (!waiting_.empty()) {
      const auto call = std::next(waiting_.begin(), below(waiting_.size()));
      balancer_.leave(call->second.fleet, call->first);
      waiting_.erase(call);
    }
  }

  void send_directly() {
    const std::uint32_t agent = below(agents_.size());
    balancer_.begin_send(agent);
    ++agents_[agent].running;
    running_.push_back({agent, 0, std::nullopt});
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
  std::vector<Running> running_;
  std::map<Balancer::Place, Job> waiting_;
  std::optional<std::uint32_t> offered_;
  Counts counts_;
};

TEST(BalancerOnRandomEvents, NoJobWaitsWhileAnAgentCouldTakeItAndNoSlotIsLost) {
  BalancerModel::Counts seen;
  for (unsigned seed = 1; seed <= 40; ++seed) {
    SCOPED_TRACE(seed);
    BalancerModel model(seed);
    for (int step = 0; step < 1000; ++step) {
      ASSERT_NO_FATAL_FAILURE(model.step()) << "step " << step;
    }
    model.expect_all_slots();
    seen.grants += model.counts().grants;
    seen.offers += model.counts().offers;
    seen.other_agents += model.counts().other_agents;
    seen.outages_outlasted += model.counts().outages_outlasted;
  }
  EXPECT_GT(seen.grants, 1000);
  EXPECT_GT(seen.offers, 100);
  EXPECT_GT(seen.other_agents, 100);
  EXPECT_GT(seen.outages_outlasted, 100);
}

}  // namespace
}  // namespace peercore::routing
