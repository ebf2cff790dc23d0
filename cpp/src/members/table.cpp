#include "peercore/members/table.hpp"

#include <algorithm>
#include <functional>
#include <numeric>

#include "peercore/base/assert.hpp"

namespace peercore::members {
namespace {

std::size_t cost_of(const Member& member) { return std::max(member.record->bytes.size(), Table::kMinCost); }

std::uint32_t hash_of(const Id& id, const State& state) {
  std::uint64_t hash = 0;
  for (const std::uint64_t word : {id[0], state.rank, std::uint64_t{state.version}, std::uint64_t{state.incarnation}}) {
    hash = (hash ^ word) * 0x9E3779B97F4A7C15U;
    hash ^= hash >> 32U;
  }
  return static_cast<std::uint32_t>(hash);
}

}  // namespace

const Member* Table::find(const Id& id) const {
  const auto found = members_.find(id);
  return found == members_.end() ? nullptr : &found->second;
}

const State* Table::find_tombstone(const Id& id) const {
  const auto found = tombstones_.find(id);
  return found == tombstones_.end() ? nullptr : &found->second;
}

std::uint32_t Table::digest() const noexcept {
  return std::accumulate(digests_.begin(), digests_.end(), std::uint32_t{0}, std::bit_xor<>());
}

void Table::put(const Member& member) {
  Member& place = members_[member.record->id];
  if (place.record) {
    count(place, false);
  }
  place = member;
  count(place, true);
  PEERCORE_ASSERT(living_ <= members_.size());
}

void Table::erase(const Id& id) {
  const auto erased = members_.extract(id);
  if (!erased) {
    return;
  }
  count(erased.mapped(), false);
  const State& state = erased.mapped().state;
  if (state.status >= Status::dead && tombstones_.insert_or_assign(id, state).second) {
    tombstone_order_.push_back(id);
  }
  PEERCORE_ASSERT(tombstones_.size() == tombstone_order_.size());
  if (tombstones_.size() > kMaxTombstones) {
    tombstones_.erase(tombstone_order_.front());
    tombstone_order_.pop_front();
  }
}

std::optional<Id> Table::excess(const Id& own) const {
  if (cost_ <= kMaxBytes) {
    return std::nullopt;
  }
  std::map<std::uint64_t, std::size_t> costs;
  for (const auto& [id, member] : members_) {
    costs[member.source] += cost_of(member);
  }
  const auto dispensability = [&](const auto& each) {
    const Member& member = each.second;
    return std::tuple(each.first != own, costs[member.source], !is_living(member.state.status), member.since);
  };
  return std::ranges::max_element(members_, {}, dispensability)->first;
}

void Table::count(const Member& member, bool is_added) {
  PEERCORE_ASSERT(is_added || cost_ >= cost_of(member));
  cost_ = is_added ? cost_ + cost_of(member) : cost_ - cost_of(member);
  if (is_living(member.state.status)) {
    living_ = is_added ? living_ + 1 : living_ - 1;
    digests_[bucket_of(member.record->id)] ^= hash_of(member.record->id, member.state);
  }
}

}  // namespace peercore::members
