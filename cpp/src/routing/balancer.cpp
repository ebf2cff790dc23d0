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
  PEERCORE_ASSERT(!has_line(id));
  set_members(id, {});
  free_fleets_.push_back(id);
  fleets_[id].reset();
}

void Balancer::set_members(FleetId id, std::span<const Listed> listing) {
  Fleet& fleet = *fleets_[id];
  if (std::ranges::equal(listing, fleet.listing)) [[likely]] {
    return;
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
}

Balancer::Member* Balancer::find_member(const Fleet& fleet, AgentId id) const noexcept {
  const std::vector<Membership>& memberships = agents_[id].memberships;
  const auto found = std::ranges::find(memberships, &fleet, &Membership::fleet);
  return found != memberships.end() ? &found->fleet->members[found->index] : nullptr;
}

bool Balancer::is_member(FleetId fleet, AgentId agent) const noexcept {
  return find_member(*fleets_[fleet], agent) != nullptr;
}

bool Balancer::has_idle(FleetId id) const noexcept {
  const Keys& keys = fleets_[id]->keys;
  return !keys.empty() && keys.begin()->tier == Tier::ready && !keys.begin()->is_full && keys.begin()->running == 0;
}

// ---- the order of preference

// Also takes a failing member out of the rotation.
Balancer::Key Balancer::key_of(Fleet& fleet, std::uint32_t index) {
  Member& member = fleet.members[index];
  const Agent& agent = agents_[member.agent];
  const Tier tier = agent.blocked_until > now_    ? Tier::blocked
                    : member.ejected_until > now_ ? Tier::ejected
                    : agent.suspect_until > now_  ? Tier::suspect
                    : member.is_known             ? Tier::ready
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

// ---- choosing

Balancer::Choice Balancer::choose(FleetId id, const Request& request) {
  Fleet& fleet = *fleets_[id];
  if (fleet.members.empty()) {
    return {};
  }
  return request.policy == Policy::least_busy ? choose_least_busy(fleet, request) : choose_in_order(fleet, request);
}

Balancer::Choice Balancer::choose_least_busy(Fleet& fleet, const Request& request) {
  const auto best = std::ranges::find_if(
      fleet.keys, [&](const Key& key) { return !has_agent(request.tried, fleet.members[key.index].agent); });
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
  return {.agent = member.agent, .position = member.position, .number = member.last_turn};
}

// ---- the line

void Balancer::join(FleetId id, Number place, std::optional<Hash> affinity) {
  Fleet& fleet = *fleets_[id];
  if (fleet.line.empty()) {
    with_line_.push_back(&fleet);
  }
  fleet.line.emplace(place, affinity);
}

void Balancer::leave(FleetId id, Number place) noexcept {
  Fleet& fleet = *fleets_[id];
  if (fleet.line.erase(place) != 0 && fleet.line.empty()) {
    std::erase(with_line_, &fleet);
  }
}

std::optional<Balancer::Grant> Balancer::next_grant() {
  const auto has_prospect = [](const Fleet& fleet) {
    return !fleet.keys.empty() && is_worth_waiting_for(fleet.keys.begin()->tier);
  };
  Fleet* oldest = nullptr;
  for (Fleet* const fleet : with_line_) {
    const bool must_wait = has_prospect(*fleet) && fleet->keys.begin()->is_full;
    if (!must_wait && (oldest == nullptr || fleet->line.begin()->first < oldest->line.begin()->first)) {
      oldest = fleet;
    }
  }
  if (oldest == nullptr) {
    return std::nullopt;
  }
  const auto [place, affinity] = *oldest->line.begin();
  oldest->line.erase(oldest->line.begin());
  Grant grant{.place = place};
  if (oldest->line.empty()) {
    std::erase(with_line_, oldest);
  }
  if (has_prospect(*oldest)) {
    const auto chosen = affinity ? highest_score(*oldest, oldest->keys.begin(), *affinity, {}) : first_choice(*oldest);
    grant.send = send_to(*oldest, chosen->index);
  }
  return grant;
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
  }
  update_keys(id);
}

void Balancer::refuse(AgentId id, Number number, Seconds until) {
  Agent& agent = agents_[id];
  PEERCORE_ASSERT(agent.running > 0);
  // If a job has ended there since this one was sent, the refusal may be older than that job's free slot.
  const bool has_freed_a_slot = agent.last_success >= number;
  agent.refusal_limit = agent.running - (has_freed_a_slot ? 0 : 1);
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

}  // namespace peercore::routing
