#include <algorithm>
#include <limits>

#include "peercore/crdt/vector_clock.hpp"
#include "peercore/registry/registry.hpp"

namespace peercore::registry {
namespace {

constexpr std::int64_t kMicrosecondsPerMillisecond = 1000;

std::uint32_t count(std::string_view clock_bytes) noexcept {
  std::uint32_t items = 0;
  const crdt::ClockView clock(clock_bytes, 0);
  for (auto item = clock.begin(); !(item == clock.end()); ++item) {
    ++items;
  }
  return items;
}

bool same_signature(const crdt::EntryView& a, const crdt::EntryView& b) noexcept {
  return a.is_signed == b.is_signed && a.has_public_key == b.has_public_key && a.is_signed_v2 == b.is_signed_v2 &&
         (!a.is_signed || a.signature == b.signature) && (!a.has_public_key || a.public_key == b.public_key) &&
         (!a.is_signed_v2 || a.signature_v2 == b.signature_v2);
}

// v1.2's rule takes any copy with equal stamps, and relies on versions to keep older ones from being sent. That fails
// for signed entries, whose heartbeats keep the version: two nodes would hand each other an old copy until it expires.
bool undoes_signed_heartbeat(const crdt::EntryView& mine, const crdt::EntryView& theirs) noexcept {
  return mine.is_signed && theirs.last_heartbeat.us < mine.last_heartbeat.us && theirs.hlc == mine.hlc &&
         theirs.clock == mine.clock && theirs.is_signed && theirs.signature == mine.signature;
}

}  // namespace

Registry::Merged Registry::merge(Slot slot, const KeyView& id, const crdt::EntryView& entry, std::int64_t now_us) {
  Refusal refusal = refusal_of(entry, now_us);
  crdt::Winner winner = crdt::Winner::theirs;
  if (refusal == Refusal::none) {
    winner = slot == kNone ? winner : pick_winner(slot, entry, now_us);
    if (winner != crdt::Winner::mine && !has_room(slot, entry)) {
      refusal = Refusal::registry_full;
    }
  }
  if (refusal != Refusal::none) {
    count_refusal(refusal);
    return {.change = Change::refused, .refusal = refusal};
  }
  merge_stamps(entry, now_us);
  if (slot == kNone) {
    return {.change = Change::added, .slot = add(id, crdt::Entry(entry))};
  }
  if (winner == crdt::Winner::theirs && is_from_before_restart(slot, entry)) {
    restamp(slot, this->entry(slot).view(), now_us);
    table_.value(slot).defended = true;
    table_.value(slot).rewound = false;
    return {.change = Change::changed, .slot = slot};
  }
  if (needs_new_stamps(slot, entry, winner, now_us)) {
    restamp(slot, this->entry(slot).view(), now_us);
    table_.value(slot).restamped = !this->entry(slot).view().is_signed_v2;  // that signature has to be renewed first
    return {.change = Change::changed, .slot = slot};
  }
  if (winner == crdt::Winner::theirs) {
    overwrite(slot, entry);
    table_.value(slot).made_here = false;
    return {.change = Change::changed, .replaced = true, .slot = slot};
  }
  const bool changed = winner == crdt::Winner::both && join_equal_keys(slot, entry);
  return {.change = changed ? Change::changed : Change::none, .slot = slot};
}

Registry::Merged Registry::merge_heartbeat(Slot slot, ZonedTime last_heartbeat, std::int64_t version,
                                           std::int64_t now_us) {
  crdt::Entry copy(entry(slot).view());
  copy.set_last_heartbeat(last_heartbeat);
  copy.set_version(version);
  return merge(slot, key(slot), copy.view(), now_us);
}

Registry::Merged Registry::register_local(const KeyView& id, const crdt::EntryView& entry, std::int64_t now_us) {
  crdt::EntryView fresh = entry;
  fresh.node_id = config_.node_id;
  fresh.registered_at = fresh.last_heartbeat = {now_us, 0};
  fresh.status = crdt::Status::active;
  fresh.clock = {};
  fresh.hlc = {};
  fresh.version = 0;
  const Slot slot = find(id);
  const Refusal refusal = slot == kNone && table_.full() ? Refusal::registry_full : check(fresh, config_.limits);
  if (refusal != Refusal::none) {
    return {.change = Change::refused, .refusal = refusal};
  }
  follow_clock_back(now_us);
  fresh.version = next_version(slot);
  fresh.hlc = next_hlc(slot, now_us);
  const std::string clock = next_clock(slot);
  fresh.clock = crdt::ClockView(clock, count(clock));
  if (slot == kNone) {
    const Slot added = add(id, crdt::Entry(fresh));
    table_.value(added).made_here = true;
    return {.change = Change::added, .slot = added};
  }
  if (config_.merge_policy == MergePolicy::v1_2 &&
      crdt::v1_2_winner(fresh, this->entry(slot).view()) == crdt::Winner::theirs) {
    return {.slot = slot};
  }
  replace(slot, fresh);
  table_.value(slot).made_here = true;
  return {.change = Change::changed, .replaced = true, .slot = slot};
}

bool Registry::unregister_local(const KeyView& id, std::int64_t now_us) {
  const Slot slot = find(id);
  if (slot == kNone || !table_.value(slot).own || entry(slot).status() == crdt::Status::tombstone) {
    return false;
  }
  follow_clock_back(now_us);
  crdt::HybridClock removed;
  removed.set(entry(slot).hlc());
  crdt::EntryView tombstone = entry(slot).view();
  tombstone.status = crdt::Status::tombstone;
  tombstone.last_heartbeat = {now_us, 0};
  restamp(slot, tombstone, now_us);
  if (config_.merge_policy == MergePolicy::join) {
    // Backdated, so that it loses to a registration elsewhere that gossip has not brought here yet: the agent's
    // replacement in a rolling deployment. The clock keeps the later stamp.
    tombstone = entry(slot).view();
    tombstone.hlc = removed.tick(saturating_add(now_us, -backdating_us()) / kMicrosecondsPerMillisecond);
    replace(slot, tombstone);
  }
  table_.value(slot).made_here = true;
  return true;
}

bool Registry::heartbeat(const KeyView& id, std::int64_t now_us) {
  const Slot slot = find(id);
  if (slot == kNone || !table_.value(slot).own || entry(slot).status() == crdt::Status::tombstone) {
    return false;
  }
  follow_clock_back(now_us);
  crdt::Entry& entry = table_.value(slot).entry;
  const std::int64_t latest = saturating_add(now_us, config_.max_drift_us.value_or(0));
  if (entry.last_heartbeat_us() < now_us || entry.last_heartbeat_us() > latest) {
    entry.set_last_heartbeat({now_us, 0});
  }
  if (!entry.is_signed()) {
    entry.set_version(saturating_add(entry.version(), 1));
  }
  rearm(slot);
  touch(slot);
  return true;
}

// ---- rules

Refusal Registry::refusal_of(const crdt::EntryView& entry, std::int64_t now_us) const noexcept {
  const Refusal refusal = check(entry, config_.limits);
  if (refusal != Refusal::none) {
    return refusal;
  }
  if (is_ahead(entry.hlc, now_us)) {
    return Refusal::stamp_ahead;
  }
  return is_ahead(entry.last_heartbeat.us, now_us) ? Refusal::heartbeat_ahead : Refusal::none;
}

// Whether a stamp or a time is further ahead of this node's clock than the drift bound allows.
bool Registry::is_ahead(const crdt::Hlc& stamp, std::int64_t now_us) const noexcept {
  return is_ahead(saturating_multiply(stamp.ms, kMicrosecondsPerMillisecond), now_us);
}

bool Registry::is_ahead(std::int64_t time_us, std::int64_t now_us) const noexcept {
  return config_.max_drift_us && time_us > saturating_add(now_us, *config_.max_drift_us);
}

// Whether the registry may hold the entry, in the place of the one at `slot` if there is one.
bool Registry::has_room(Slot slot, const crdt::EntryView& entry) const noexcept {
  if (slot == kNone && (table_.size() >= config_.limits.max_entries || table_.full())) {
    return false;
  }
  const std::size_t freed = slot == kNone ? 0 : this->entry(slot).text_bytes();
  const std::size_t needed = bytes_of(entry);
  return needed <= freed || entry_bytes_ - freed + needed <= config_.limits.max_bytes;
}

// The first part of the order nearly always decides, and without a look at the stored entry's texts.
crdt::Winner Registry::pick_winner(Slot slot, const crdt::EntryView& entry, std::int64_t now_us) const {
  const crdt::Entry& mine = this->entry(slot);
  if (config_.merge_policy == MergePolicy::v1_2) {
    const crdt::EntryView stored = mine.view();
    const bool stale = undoes_signed_heartbeat(stored, entry) && !is_ahead(stored.last_heartbeat.us, now_us);
    return stale ? crdt::Winner::mine : crdt::v1_2_winner(stored, entry);
  }
  if (mine.hlc() < entry.hlc) {
    return crdt::Winner::theirs;
  }
  // What arrived before all clocks were set back, and would be refused now: its owner has given it earlier times since.
  if (!table_.value(slot).made_here && (is_ahead(mine.hlc(), now_us) || is_ahead(mine.last_heartbeat_us(), now_us))) {
    return crdt::Winner::theirs;
  }
  return mine.hlc() > entry.hlc ? crdt::Winner::mine : crdt::join(mine.view(), entry).winner;
}

// Whether the entry is of a registration by this node before the one that it would displace. The two times are of one
// wall clock, which may have been set back in between: by as much as others accept, or by more, which `rewound`
// tells. But it can also be of another process with this node's id, such as the one that takes its place: two that both
// defend theirs would go on for ever, so a later time counts for the first time only. An entry that arrived is never
// defended: what came from others follows the winner rule alone.
bool Registry::is_from_before_restart(Slot slot, const crdt::EntryView& entry) const noexcept {
  const Record& record = table_.value(slot);
  if (config_.merge_policy != MergePolicy::join || !config_.restart_safe || !record.made_here || !record.own ||
      entry.node_id != config_.node_id) {
    return false;
  }
  const std::int64_t drift_us = record.defended ? -1 : config_.max_drift_us.value_or(0);
  return record.rewound || entry.registered_at.us <= saturating_add(record.entry.view().registered_at.us, drift_us);
}

// Whether an entry that this node made since it started would lose somewhere to `entry`, although it should hold.
bool Registry::needs_new_stamps(Slot slot, const crdt::EntryView& entry, crdt::Winner winner,
                                std::int64_t now_us) const {
  const Record& record = table_.value(slot);
  if (!record.made_here || !record.own || config_.merge_policy != MergePolicy::join || !config_.restart_safe) {
    return false;
  }
  const crdt::EntryView mine = record.entry.view();
  if (entry.node_id == config_.node_id) {
    // v1.2 nodes go by the vector clock, which started again when this node restarted.
    return winner == crdt::Winner::mine && crdt::compare(mine.clock, entry.clock) == crdt::Causality::before;
  }
  // Another node removed its own registration of the agent, not knowing that the agent lives here now.
  return winner == crdt::Winner::theirs && entry.status == crdt::Status::tombstone &&
         mine.status == crdt::Status::active && !is_expired(slot, now_us) &&
         (entry.registered_at.us < mine.registered_at.us ||
          entry.clock.count_of(config_.node_id) < mine.clock.count_of(config_.node_id));
}

// After a step back by more than others accept they would refuse what this node says until its clock is there again. So
// its stamps begin anew, and what it has said gets one that is taken.
void Registry::follow_clock_back(std::int64_t now_us) {
  if (!is_ahead(clock_.last(), now_us)) {
    return;
  }
  clock_.set({});
  for (const OrderedSlots::Item& item : order_.items()) {
    if (item.slot == OrderedSlots::kErased || !table_.value(item.slot).made_here ||
        !is_ahead(entry(item.slot).hlc(), now_us)) {
      continue;
    }
    crdt::EntryView state = entry(item.slot).view();
    state.hlc = clock_.tick(now_us / kMicrosecondsPerMillisecond);
    state.last_heartbeat.us = std::min(state.last_heartbeat.us, now_us);
    replace(item.slot, state);
    table_.value(item.slot).rewound = true;
  }
}

// Stores a state of an own entry with new stamps. What is signed keeps its version.
void Registry::restamp(Slot slot, crdt::EntryView state, std::int64_t now_us) {
  if (!state.is_signed && !state.is_signed_v2) {
    state.version = next_version(slot);
  }
  state.hlc = next_hlc(slot, now_us);
  const std::string clock = next_clock(slot);
  state.clock = crdt::ClockView(clock, count(clock));
  replace(slot, state);
}

// Stores the join of two states with equal keys. False if that changes nothing.
bool Registry::join_equal_keys(Slot slot, const crdt::EntryView& theirs) {
  crdt::Entry& entry = table_.value(slot).entry;
  const crdt::EntryView before = entry.view();
  const crdt::EntryView view = crdt::join(before, theirs).view;
  if (!same_signature(before, view)) {
    replace(slot, view);
    return true;
  }
  if (before.last_heartbeat == view.last_heartbeat && before.version == view.version) {
    return false;
  }
  entry.set_last_heartbeat(view.last_heartbeat);
  entry.set_version(view.version);
  rearm(slot);
  touch(slot);
  return true;
}

// Also from an entry that loses: what its sender has seen, happened.
void Registry::merge_stamps(const crdt::EntryView& entry, std::int64_t now_us) {
  const bool joining = config_.merge_policy == MergePolicy::join;
  if (joining) {
    clock_.merge(entry.hlc, now_us / kMicrosecondsPerMillisecond, std::numeric_limits<std::int64_t>::max());
    node_clock_.take_in(entry.clock, config_.node_id);
  }
  if (config_.restart_safe && entry.node_id == config_.node_id) {
    local_version_ = std::max(local_version_, entry.version);
    node_clock_.raise(config_.node_id, entry.clock.count_of(config_.node_id));
  }
}

// The node's counter + 1; after a restart beyond what the entry that is replaced has counted before it, and with
// its heartbeats, so that v1.2 peers, who compare versions, ask for the new one.
std::int64_t Registry::next_version(Slot slot) {
  if (slot != kNone && config_.restart_safe && table_.value(slot).own) {
    local_version_ = std::max(local_version_, entry(slot).version());
  }
  return local_version_ = saturating_add(local_version_, 1);
}

// After everything this node has seen, and after the entry that is replaced, be it beyond the drift bound: this node's
// clock does not follow it there.
crdt::Hlc Registry::next_hlc(Slot slot, std::int64_t now_us) {
  const std::int64_t now_ms = now_us / kMicrosecondsPerMillisecond;
  const crdt::Hlc stamp = clock_.tick(now_ms);
  if (slot == kNone || config_.merge_policy == MergePolicy::v1_2 || entry(slot).hlc() < stamp) {
    return stamp;
  }
  crdt::HybridClock beyond;
  beyond.set(entry(slot).hlc());
  return beyond.tick(now_ms);
}

// Bytes of an own entry's clock, see the class. One that has no place for this node any more starts anew: the HLC,
// which comes first, keeps the order.
std::string Registry::next_clock(Slot slot) {
  const std::string_view self = config_.node_id;
  node_clock_.raise(self, saturating_add(node_clock_.count_of(self), 1));
  if (config_.merge_policy == MergePolicy::v1_2) {
    return node_clock_.bytes();
  }
  crdt::ClockView before = slot == kNone ? crdt::ClockView() : entry(slot).view().clock;
  if (before.size() >= config_.limits.max_clock_nodes) {
    before = {};
  }
  return crdt::with_count(before, self, std::max(node_clock_.count_of(self), before.count_of(self)));
}

}  // namespace peercore::registry
