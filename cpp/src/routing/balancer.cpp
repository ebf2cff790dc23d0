#include "peercore/routing/balancer.hpp"

#include <algorithm>
#include <iterator>
#include <tuple>

#include "peercore/base/assert.hpp"

namespace peercore::routing {
namespace {

// Above every position and every random rank.
constexpr std::uint64_t kFirstFailedRank = std::uint64_t{1} << 32U;

bool has_agent(std::span<const Balancer::AgentId> agents, Balancer::AgentId agent) noexcept {
  return std::ranges::binary_search(agents, agent);
}

// The finalizer of SplitMix64. Each bit of the result depends on every bit of `value`.
std::uint64_t mix(std::uint64_t value) noexcept {
  value = (value ^ (value >> 30U)) * 0xbf58476d1ce4e5b9U;
  value = (value ^ (value >> 27U)) * 0x94d049bb133111ebU;
  return value ^ (value >> 31U);
}

template <class Id, class Item>
Id store_in_free_place(std::vector<Item>& items, std::vector<Id>& free, Item item) {
  if (free.empty()) {
    items.push_back(std::move(item));
    return static_cast<Id>(items.size() - 1);
  }
  const Id id = free.back();
  free.pop_back();
  items[id] = std::move(item);
  return id;
}

}  // namespace

// ---- time

void Balancer::advance(Seconds now) {
  now_ = std::max(now_, now);
  while (!expiries_.empty() && expiries_.begin()->first <= now_) {
    on_deadline_changed(expiries_.begin()->second);
  }
}

std::optional<Seconds> Balancer::next_expiry() const noexcept {
  return expiries_.empty() ? std::nullopt : std::optional(expiries_.begin()->first);
}

void Balancer::raise_limit(Agent& agent) const noexcept {
  while (agent.refusal_limit < agent.capacity && agent.limited_until <= now_) {
    agent.refusal_limit += std::exchange(agent.ramp, 2 * agent.ramp);
    agent.limited_until += kRampStep;
  }
  if (agent.refusal_limit >= agent.capacity) {
    agent.refusal_limit = kUnlimited;
    agent.limited_until = kLongAgo;
  }
}

void Balancer::on_deadline_changed(AgentId id) {
  raise_limit(agents_[id]);
  update_keys(id);
  update_expiry(id);
}

void Balancer::update_expiry(AgentId id) {
  Agent& agent = agents_[id];
  if (agent.expiry) {
    expiries_.erase({*agent.expiry, id});
    agent.expiry.reset();
  }
  const auto consider = [&](Seconds deadline) {
    if (deadline > now_) {
      agent.expiry = std::min(deadline, agent.expiry.value_or(deadline));
    }
  };
  consider(agent.limited_until);
  consider(agent.suspect_until);
  consider(agent.blocked_until);
  for (const auto& [fleet, index] : agent.memberships) {
    consider(fleet->members[index].ejected_until);
  }
  if (agent.expiry) {
    expiries_.emplace(*agent.expiry, id);
  }
}

// ---- agents and fleets

Balancer::Hash Balancer::hash_of(std::string_view text) noexcept {
  Hash hash = 0xcbf29ce484222325U;  // FNV-1a
  for (const char each : text) {
    hash = (hash ^ static_cast<unsigned char>(each)) * 0x100000001b3U;
  }
  return mix(hash);
}

Balancer::AgentId Balancer::add_agent(Hash name) {
  return store_in_free_place(agents_, free_agents_, Agent{.name = name});
}

std::vector<Balancer::AgentId> Balancer::remove_unused_agents() {
  std::vector<AgentId> removed;
  for (AgentId id = 0; id < agents_.size(); ++id) {
    if (const Agent& agent = agents_[id]; agent.exists && agent.running == 0 && agent.memberships.empty()) {
      removed.push_back(id);
      free_agents_.push_back(id);
      if (agent.expiry) {
        expiries_.erase({*agent.expiry, id});
      }
      agents_[id] = {.exists = false};
    }
  }
  return removed;
}

Balancer::FleetId Balancer::add_fleet(std::uint64_t seed) {
  return store_in_free_place(fleets_, free_fleets_, std::make_unique<Fleet>(seed));
}

void Balancer::remove_fleet(FleetId id) {
  PEERCORE_ASSERT(!has_waiters(id));
  set_members(id, {});
  free_fleets_.push_back(id);
  fleets_[id].reset();
}

void Balancer::renew_agent(AgentId id) {
  Agent& agent = agents_[id];
  agent.refusal_limit = kUnlimited;
  agent.suspect_until = agent.blocked_until = kLongAgo;
  for (const auto& [fleet, index] : agent.memberships) {
    fleet->members[index].ejected_until = kLongAgo;
    fleet->members[index].has_errors = false;
    for (const Place& place : fleet->aside) {
      std::erase(fleet->waiters.at(place).throttlers, id);
    }
  }
  on_deadline_changed(id);
}

bool Balancer::set_members(FleetId id, std::span<const Listed> listing) {
  Fleet& fleet = *fleets_[id];
  if (std::ranges::equal(listing, fleet.listing)) [[likely]] {
    return false;
  }
  // A large fleet's rotation forms again from the lowest ranks. So it is a random sample of today's members, and not
  // the agents that registered first, which would be the same ones for every router.
  const bool is_large = listing.size() > kMaxRotation;
  const bool was_large = fleet.listing.size() > kMaxRotation;
  std::vector<Member> members;
  std::vector<bool> is_listed(agents_.size());
  for (std::uint32_t position = 0; position < listing.size(); ++position) {
    const Listed& listed = listing[position];
    if (is_listed[listed.agent]) {
      continue;
    }
    is_listed[listed.agent] = true;
    const Member* const before = find_member(fleet, listed.agent);
    Member& member = members.emplace_back(
        before != nullptr ? *before : Member{.agent = listed.agent, .name = agents_[listed.agent].name});
    member.position = position;
    member.is_known = listed.is_known;
    member.is_spare = member.is_spare || is_large;
    if (before == nullptr || is_large != was_large) {
      member.rank = is_large ? fleet.random() : position;
    }
  }

  for (const Member& member : fleet.members) {
    std::erase_if(agents_[member.agent].memberships, [&](const Membership& each) { return each.fleet == &fleet; });
  }
  fleet.listing.assign(listing.begin(), listing.end());
  fleet.members = std::move(members);
  fleet.rotation = static_cast<std::size_t>(std::ranges::count(fleet.members, false, &Member::is_spare));
  fleet.ejected = static_cast<std::size_t>(std::ranges::count(fleet.members, true, &Member::is_ejected));
  fleet.keys.clear();
  for (std::uint32_t index = 0; index < fleet.members.size(); ++index) {
    Member& member = fleet.members[index];
    Agent& agent = agents_[member.agent];
    member.key = fleet.keys.insert(key_of(fleet, index)).first;
    agent.memberships.push_back({&fleet, index});
    if (const std::uint32_t capacity = listing[member.position].capacity; capacity != agent.capacity) {
      agent.capacity = capacity;
      update_keys(member.agent);
    }
  }
  return true;
}

Balancer::Member* Balancer::find_member(const Fleet& fleet, AgentId id) const noexcept {
  const std::vector<Membership>& memberships = agents_[id].memberships;
  const auto found = std::ranges::find(memberships, &fleet, &Membership::fleet);
  return found != memberships.end() ? &found->fleet->members[found->index] : nullptr;
}

bool Balancer::is_member(FleetId fleet, AgentId agent) const noexcept {
  return find_member(*fleets_[fleet], agent) != nullptr;
}

// ---- the order of preference

// Also takes a failing member out of the rotation, and counts the ejected ones.
Balancer::Key Balancer::key_of(Fleet& fleet, std::uint32_t index) {
  Member& member = fleet.members[index];
  const Agent& agent = agents_[member.agent];
  if (const bool is_ejected = member.ejected_until > now_; is_ejected != member.is_ejected) {
    member.is_ejected = is_ejected;
    fleet.ejected = is_ejected ? fleet.ejected + 1 : fleet.ejected - 1;
  }
  const Tier tier = agent.blocked_until > now_   ? Tier::blocked
                    : member.is_ejected          ? Tier::ejected
                    : agent.suspect_until > now_ ? Tier::suspect
                    : member.is_known            ? Tier::ready
                                                 : Tier::unknown;
  if (tier >= Tier::suspect && !member.is_spare) {
    member.is_spare = true;
    --fleet.rotation;
  }
  return {.tier = tier,
          .is_full = agent.running >= agent.capacity || agent.running >= agent.refusal_limit,
          .running = agent.running,
          .is_spare = member.is_spare,
          .order = member.is_spare ? member.rank : member.last_turn,
          .index = index};
}

void Balancer::update_keys(AgentId id) {
  for (const auto& [fleet, index] : agents_[id].memberships) {
    Keys::iterator& key = fleet->members[index].key;
    Keys::node_type node = fleet->keys.extract(key);
    node.value() = key_of(*fleet, index);
    key = fleet->keys.insert(std::move(node)).position;
  }
}

bool Balancer::is_worth_waiting_for(Tier tier) noexcept { return tier != Tier::suspect && tier != Tier::blocked; }

bool Balancer::has_prospect(const Fleet& fleet) noexcept {
  return !fleet.keys.empty() && is_worth_waiting_for(fleet.keys.begin()->tier);
}

bool Balancer::has_substitute(FleetId fleet, AgentId agent) const noexcept {
  const Fleet& all = *fleets_[fleet];
  for (auto key = all.keys.begin(); key != all.keys.end() && key->tier < Tier::suspect; ++key) {
    const AgentId other = all.members[key->index].agent;
    if (other != agent && agents_[other].suspect_until == kLongAgo) {  // only a success or a move clears that
      return true;
    }
  }
  return false;
}

// ---- choosing

Balancer::Choice Balancer::choose(FleetId id, const Request& request) {
  Fleet& fleet = *fleets_[id];
  if (request.outlasts_outage && !fleet.line.empty() && !has_prospect(fleet)) {
    return {.should_wait = true};
  }
  if (fleet.members.empty()) {
    return {};
  }
  return request.policy == Policy::least_busy ? choose_least_busy(fleet, request) : choose_in_order(fleet, request);
}

Balancer::Choice Balancer::choose_least_busy(Fleet& fleet, const Request& request) {
  const auto best = best_untried(fleet, request.tried);
  if (best == fleet.keys.end() || best->tier == Tier::blocked ||
      (best->tier == Tier::ejected && fleet.keys.begin()->tier != Tier::ejected)) {
    return {};
  }
  if (best->is_full) {
    return {.should_wait = is_worth_waiting_for(best->tier)};
  }
  if (!request.is_retry && !request.affinity) [[likely]] {
    return {.send = send_to(fleet, first_choice(fleet)->index)};
  }
  auto chosen = request.is_last ? most_promising(fleet, request) : fleet.keys.end();
  if (chosen == fleet.keys.end()) {
    chosen = request.affinity ? highest_score(fleet, best, *request.affinity, request.tried)
                              : random_among_equals(fleet, best, request);
  }
  return {.send = send_to(fleet, chosen->index)};
}

Balancer::Keys::iterator Balancer::best_untried(Fleet& fleet, std::span<const AgentId> tried) {
  return std::ranges::find_if(fleet.keys,
                              [&](const Key& key) { return !has_agent(tried, fleet.members[key.index].agent); });
}

// The best member, or an idle spare if the rotation is to grow.
Balancer::Keys::iterator Balancer::first_choice(Fleet& fleet) const {
  const auto best = fleet.keys.begin();
  if (fleet.rotation >= std::min(kMaxRotation, fleet.members.size()) || now_ < fleet.grow_after) [[likely]] {
    return best;
  }
  const auto spare = fleet.keys.lower_bound({.tier = best->tier, .is_spare = true});
  const bool is_idle = spare != fleet.keys.end() && spare->tier == best->tier && !spare->is_full && spare->running == 0;
  return is_idle ? spare : best;
}

// Agents that registered together have their turns together, and often fail together, as when their host does.
Balancer::Keys::iterator Balancer::random_among_equals(Fleet& fleet, Keys::iterator best, const Request& request) {
  const auto standing = [](const Key& key) { return std::tuple(key.tier, key.is_full, key.running, key.is_spare); };
  auto chosen = best;
  std::size_t seen = 0;
  for (auto key = best; key != fleet.keys.end() && standing(*key) == standing(*best) && seen < kMaxRotation; ++key) {
    if (!has_agent(request.tried, fleet.members[key->index].agent) && fleet.random() % ++seen == 0) {
      chosen = key;
    }
  }
  return chosen;
}

// If most of a fleet is down, its idle agents must not use up every attempt while a busy one works.
Balancer::Keys::iterator Balancer::most_promising(Fleet& fleet, const Request& request) const {
  return std::ranges::find_if(fleet.keys, [&](const Key& key) {
    const AgentId agent = fleet.members[key.index].agent;
    return key.tier < Tier::blocked && !key.is_full &&
           (agents_[agent].last_succeeded || has_agent(request.trusted, agent)) && !has_agent(request.tried, agent);
  });
}

// `best` has room. The members are contiguous, unlike their keys, and few have a higher score than all before them.
Balancer::Keys::iterator Balancer::highest_score(Fleet& fleet, Keys::iterator best, Hash affinity,
                                                 std::span<const AgentId> tried) {
  auto chosen = best;
  std::uint64_t highest = mix(fleet.members[best->index].name + affinity);
  for (const Member& member : fleet.members) {
    const std::uint64_t score = mix(member.name + affinity);
    if (score > highest && member.key->tier == best->tier && !member.key->is_full && !has_agent(tried, member.agent)) {
      chosen = member.key;
      highest = score;
    }
  }
  return chosen;
}

Balancer::Choice Balancer::choose_in_order(Fleet& fleet, const Request& request) {
  if (!request.is_retry) {
    const bool rotates = request.policy == Policy::round_robin && fleet.next_first < fleet.members.size();
    const std::size_t index = rotates ? fleet.next_first : 0;
    fleet.next_first = index + 1;
    return {.send = send_to(fleet, static_cast<std::uint32_t>(index))};
  }
  std::vector<std::uint32_t> untried;
  std::vector<std::uint32_t> healthy;
  for (const Member& member : fleet.members) {
    if (member.key->tier == Tier::blocked || has_agent(request.tried, member.agent)) {
      continue;
    }
    if (request.policy == Policy::first) {
      return {.send = send_to(fleet, member.key->index)};
    }
    untried.push_back(member.key->index);
    if (member.key->tier < Tier::suspect) {
      healthy.push_back(member.key->index);
    }
  }
  const std::vector<std::uint32_t>& candidates = healthy.empty() ? untried : healthy;
  return candidates.empty() ? Choice{}
                            : Choice{.send = send_to(fleet, candidates[++fleet.retries % candidates.size()])};
}

Balancer::Send Balancer::send_to(Fleet& fleet, std::uint32_t index) {
  Member& member = fleet.members[index];
  if (member.is_spare && fleet.rotation < kMaxRotation) {
    member.is_spare = false;
    ++fleet.rotation;
  }
  member.last_turn = next_number();
  begin_send(member.agent);
  return {.agent = member.agent, .number = member.last_turn};
}

// ---- waiting

void Balancer::join(FleetId id, Place place, Waiter waiter) {
  Fleet& fleet = *fleets_[id];
  if (fleet.waiters.empty()) {
    with_waiters_.push_back(&fleet);
  }
  const bool is_aside = !waiter.throttlers.empty();
  (is_aside ? fleet.aside : fleet.line).insert(place);
  if (is_aside && waiter.takes_offers) {
    fleet.offer_takers.insert(place);
  }
  if (!waiter.outlasts_outage) {
    fleet.ended_by_outage.insert(place);
  }
  fleet.waiters.emplace(place, std::move(waiter));
}

void Balancer::leave(FleetId id, Place place) noexcept { remove_waiter(*fleets_[id], place); }

void Balancer::remove_waiter(Fleet& fleet, Place place) noexcept {
  for (std::set<Place>* const index : {&fleet.line, &fleet.aside, &fleet.offer_takers, &fleet.ended_by_outage}) {
    index->erase(place);
  }
  if (fleet.waiters.erase(place) != 0 && fleet.waiters.empty()) {
    std::erase(with_waiters_, &fleet);
  }
}

// Only the head of each index is considered, so the cost does not grow with the number of waiting calls.
std::optional<Balancer::Turn> Balancer::first_turn() const {
  std::optional<Turn> first;
  for (Fleet* const fleet : with_waiters_) {
    const auto consider = [&](const std::set<Place>& index, std::optional<Keys::iterator> member = {}) {
      if (!index.empty() && (!first || *index.begin() < first->place)) {
        first = Turn{fleet, *index.begin(), member};
      }
    };
    const auto can_take_a_job = [&](Keys::iterator key) {
      return key != fleet->keys.end() && key->tier == fleet->keys.begin()->tier && !key->is_full;
    };
    if (!has_prospect(*fleet)) {
      consider(fleet->ended_by_outage);
      continue;
    }
    if (can_take_a_job(fleet->keys.begin())) {
      consider(fleet->line);
    }
    const Member* const offered = offered_ ? find_member(*fleet, *offered_) : nullptr;
    if (offered != nullptr && can_take_a_job(offered->key)) {
      consider(fleet->offer_takers, offered->key);
    }
    if (!fleet->aside.empty()) {
      const std::vector<AgentId>& throttlers = fleet->waiters.at(*fleet->aside.begin()).throttlers;
      if (const auto other = best_untried(*fleet, throttlers);
          throttlers.size() < kMaxThrottlers && can_take_a_job(other)) {
        consider(fleet->aside, other);
      }
    }
  }
  return first;
}

std::optional<Balancer::Grant> Balancer::next_grant() {
  const std::optional<Turn> turn = first_turn();
  if (!turn) {
    offered_.reset();
    return std::nullopt;
  }
  Fleet& fleet = *turn->fleet;
  const std::optional<Hash> affinity = fleet.waiters.at(turn->place).affinity;
  remove_waiter(fleet, turn->place);
  if (!has_prospect(fleet)) {
    return Grant{.place = turn->place};
  }
  const auto chosen = turn->member ? *turn->member
                      : affinity   ? highest_score(fleet, fleet.keys.begin(), *affinity, {})
                                   : first_choice(fleet);
  const Send send = send_to(fleet, chosen->index);
  if (offered_ == send.agent) {
    offered_.reset();
  }
  return Grant{.place = turn->place, .send = send, .was_aside = turn->member.has_value()};
}

// ---- outcomes

void Balancer::begin_send(AgentId id) {
  ++agents_[id].running;
  update_keys(id);
}

void Balancer::end_send(AgentId id, bool succeeded) {
  Agent& agent = agents_[id];
  PEERCORE_ASSERT(agent.running > 0);
  --agent.running;
  if (succeeded) {
    agent.last_succeeded = true;
    agent.last_success = numbers_;
    agent.suspect_until = kLongAgo;  // its entry in `expiries_` then changes nothing
    offered_ = id;
  }
  update_keys(id);
}

void Balancer::refuse(AgentId id, Number number, Seconds until) {
  const Agent& agent = agents_[id];
  PEERCORE_ASSERT(agent.running > 0);
  limit(id, agent.running - (has_succeeded_since(id, number) ? 0 : 1), until);
}

void Balancer::pause(AgentId id, Seconds until) { limit(id, 0, until); }

void Balancer::limit(AgentId id, std::uint32_t sends, Seconds until) {
  Agent& agent = agents_[id];
  agent.refusal_limit = sends;
  agent.limited_until = until;
  agent.ramp = 1;
  on_deadline_changed(id);
}

void Balancer::suspect(AgentId id, Seconds until) {
  Agent& agent = agents_[id];
  agent.last_succeeded = false;
  agent.suspect_until = until;
  for (const auto& [fleet, index] : agent.memberships) {
    fleet->members[index].rank = kFirstFailedRank + next_number();
    fleet->grow_after = std::max(fleet->grow_after, until);
  }
  on_deadline_changed(id);
}

void Balancer::block(AgentId id, Seconds until) {
  agents_[id].blocked_until = until;
  on_deadline_changed(id);
}

void Balancer::eject(FleetId fleet, AgentId agent, Seconds until) {
  if (Member* const member = find_member(*fleets_[fleet], agent)) {
    member->ejected_until = until;
    member->rank = kFirstFailedRank + next_number();
    on_deadline_changed(agent);
  }
}

void Balancer::set_has_errors(FleetId fleet, AgentId agent, bool has_errors) noexcept {
  if (Member* const member = find_member(*fleets_[fleet], agent)) {
    member->has_errors = has_errors;
  }
}

bool Balancer::has_errors(FleetId fleet, AgentId agent) const noexcept {
  const Member* const member = find_member(*fleets_[fleet], agent);
  return member != nullptr && member->has_errors;
}

}  // namespace peercore::routing
