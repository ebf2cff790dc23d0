#include "peercore/registry/registry.hpp"

#include "peercore/base/assert.hpp"

namespace peercore::registry {
namespace {

// Old items that a small heap may hold before it is built anew.
constexpr std::size_t kSpareItems = 64;
// Changes that are cheaper to apply one by one than to rebuild the sketches.
constexpr std::size_t kSpareChanges = 1024;

}  // namespace

Registry::Registry(Config config)
    : config_(std::move(config)),
      capabilities_(config_.hash_key),
      node_clock_(config_.limits.max_clock_nodes, config_.hash_key) {}

// By the entry's own copy of its id: a merge reads the entry next.
Registry::Slot Registry::find(const KeyView& id) const noexcept {
  return table_.find_value(id.hash, [&](const Record& record) { return same_text(record.entry.entity_id(), id.text); });
}

Registry::Stats Registry::stats(std::int64_t now_us) const {
  Stats stats;
  for (const OrderedSlots::Item& item : order_.items()) {
    if (item.slot == OrderedSlots::kErased) {
      continue;
    }
    const Record& record = table_.value(item.slot);
    const bool tombstone = record.entry.status() == crdt::Status::tombstone;
    const bool counted = config_.show_tombstones || !tombstone;
    stats.tombstones += tombstone ? 1U : 0U;
    stats.total += counted ? 1U : 0U;
    stats.local += counted && record.own ? 1U : 0U;
    stats.expired += is_expired(item.slot, now_us) ? 1U : 0U;
  }
  return stats;
}

Registry::Slot Registry::put(const KeyView& id, const crdt::EntryView& entry) {
  const Slot slot = find(id);
  if (slot != kNone) {
    replace(slot, entry);
    table_.value(slot).made_here = false;
    return slot;
  }
  if (table_.full() || id.text.size() > TextPool::kMaxText) {
    return kNone;
  }
  crdt::EntryView named = entry;
  named.entity_id = id.text;
  return add(id, crdt::Entry(named));
}

// The entry is copied before anything changes: it may be a view of the one that goes. Whatever it is called, it gets
// the id that it is stored under, which `find` relies on.
void Registry::replace(Slot slot, const crdt::EntryView& entry) {
  crdt::EntryView named = entry;
  named.entity_id = table_.key(slot).text;
  crdt::Entry fresh(named);
  crdt::Entry& held = table_.value(slot).entry;
  entry_bytes_ += fresh.text_bytes() - held.text_bytes();
  reindex(slot, fresh.view());
  held = std::move(fresh);
  forget_static_fingerprint(slot);
  rearm(slot);
  touch(slot);
}

void Registry::set_last_heartbeat(Slot slot, ZonedTime time) {
  crdt::Entry& entry = table_.value(slot).entry;
  if (entry.view().last_heartbeat != time) {
    listing_changes_ += entry.last_heartbeat_us() > time.us ? 1U : 0U;
    entry.set_last_heartbeat(time);
    rearm(slot);
    touch(slot);
  }
}

void Registry::set_version(Slot slot, std::int64_t version) {
  crdt::Entry& entry = table_.value(slot).entry;
  if (entry.version() != version) {
    entry.set_version(version);
    rearm(slot);
    touch(slot);
  }
}

crdt::Entry Registry::erase(Slot slot) {
  Record& record = table_.value(slot);
  if (indexed(record.entry.status())) {
    capabilities_.remove(record.entry.view().capabilities, record.order);
  }
  order_.erase(record.order);
  if (record.lapse != 0) {
    lapsed_.erase(record.lapse);
  }
  leave_sketch(record);
  PEERCORE_ASSERT(entry_bytes_ >= record.entry.text_bytes());
  entry_bytes_ -= record.entry.text_bytes();
  crdt::Entry gone = std::move(record.entry);
  table_.erase(slot);
  forget_static_fingerprint(slot);
  PEERCORE_ASSERT(order_.size() == table_.size() && lapsed_.size() <= table_.size());
  ++revision_;
  ++listing_changes_;
  return gone;
}

Registry::Outlook Registry::outlook(std::string_view capability, std::int64_t now_us) const noexcept {
  Outlook outlook;
  const OrderedSlots* const slots = with_capability(capability);
  if (slots == nullptr) {
    return outlook;
  }
  for (const OrderedSlots::Item& item : slots->items()) {
    if (item.slot == OrderedSlots::kErased || entry(item.slot).status() != crdt::Status::active) {
      continue;
    }
    if (is_expired(item.slot, now_us)) {
      outlook.may_revive = true;
    } else {
      outlook.first_expiry_us = std::min(outlook.first_expiry_us, due_us(entry(item.slot)));
    }
  }
  return outlook;
}

std::uint64_t Registry::fingerprint(Slot slot) {
  Record& record = table_.value(slot);
  if (record.fingerprint == 0) {
    record.fingerprint = crdt::fingerprint(record.entry.view());
  }
  return record.fingerprint;
}

std::uint64_t Registry::static_fingerprint(Slot slot) {
  if (slot >= static_fingerprints_.size()) {
    static_fingerprints_.resize(std::max<std::size_t>(slot + 1, table_.size()));
  }
  if (static_fingerprints_[slot] == 0) {
    crdt::EntryView view = entry(slot).view();
    view.last_heartbeat = {};
    view.version = 0;
    static_fingerprints_[slot] = crdt::fingerprint(view);
  }
  return static_fingerprints_[slot];
}

std::size_t Registry::memory_bytes() const noexcept {
  std::size_t cells = 0;
  for (const Sketch& sketch : sketches_) {
    cells += Sketch::kSizes[sketch.level()];
  }
  constexpr std::size_t kCellBytes = 16;
  return table_.memory_bytes() + order_.memory_bytes() + capabilities_.memory_bytes() + expiry_.memory_bytes() +
         lapsed_.memory_bytes() + node_clock_.memory_bytes() + cells * kCellBytes + dirty_.capacity() * sizeof(Slot) +
         static_fingerprints_.capacity() * sizeof(std::uint64_t) + entry_bytes_;
}

// ---- the table and its indexes

Registry::Slot Registry::add(const KeyView& id, crdt::Entry entry) {
  Record fresh;
  fresh.order = next_order_++;
  fresh.own = entry.view().node_id == config_.node_id;
  fresh.entry = std::move(entry);
  const Slot slot = table_.insert(id, std::move(fresh));
  const Record& record = table_.value(slot);
  entry_bytes_ += record.entry.text_bytes();
  order_.insert(record.order, slot);
  if (indexed(record.entry.status())) {
    capabilities_.add(record.entry.capabilities(), record.order, slot);
  }
  arm(slot);
  touch(slot);
  ++listing_changes_;
  return slot;
}

// The same for an entry that is not of the stored one's bytes.
void Registry::overwrite(Slot slot, const crdt::EntryView& entry) {
  reindex(slot, entry);
  crdt::Entry& held = table_.value(slot).entry;
  const std::size_t before = held.text_bytes();
  if (!held.overwrite(entry)) {
    held = crdt::Entry(entry);
  }
  entry_bytes_ += held.text_bytes() - before;
  forget_static_fingerprint(slot);
  rearm(slot);
  touch(slot);
}

// Before an entry takes another content.
void Registry::reindex(Slot slot, const crdt::EntryView& after) {
  Record& record = table_.value(slot);
  const crdt::TextList before = record.entry.capabilities();
  const bool was_indexed = indexed(record.entry.status());
  const bool is_indexed = indexed(after.status);
  if (was_indexed != is_indexed || !(before == after.capabilities)) {
    if (was_indexed) {
      capabilities_.remove(before, record.order);
    }
    if (is_indexed) {
      capabilities_.add(after.capabilities, record.order, slot);
    }
    ++listing_changes_;
  } else if (record.entry.endpoint() != after.endpoint || record.entry.entity_name() != after.entity_name ||
             record.entry.last_heartbeat_us() > after.last_heartbeat.us || record.entry.status() != after.status) {
    ++listing_changes_;
  }
  record.own = after.node_id == config_.node_id;
}

// After every change of an entry: what is derived from its content is out of date.
void Registry::touch(Slot slot) {
  Record& record = table_.value(slot);
  record.revision = ++revision_;
  leave_sketch(record);
  record.fingerprint = 0;
  if (sketches_.empty() || record.dirty) {
    return;
  }
  record.dirty = true;
  dirty_.push_back(slot);
  if (dirty_.size() > 2 * table_.size() + kSpareChanges) {  // sketches are no longer requested
    sketches_.clear();
    dirty_ = {};
  }
}

// After every change of more than an entry's heartbeat and version.
void Registry::forget_static_fingerprint(Slot slot) noexcept {
  if (slot < static_fingerprints_.size()) {
    static_fingerprints_[slot] = 0;
  }
}

// After every change of an entry: keeps the heap's promise of an item at or before the time at which it is due. One
// that had lapsed counts as live until it is found to be due again.
void Registry::rearm(Slot slot) {
  Record& record = table_.value(slot);
  if (record.lapse != 0) {
    lapsed_.erase(record.lapse);
    record.lapse = 0;
    arm(slot);
  } else if (due_us(record.entry) < record.alarm_us) {
    arm(slot);
  }
}

void Registry::arm(Slot slot) {
  Record& record = table_.value(slot);
  PEERCORE_ASSERT(record.lapse == 0);
  record.alarm_us = due_us(record.entry);
  expiry_.push({record.alarm_us, slot});
  if (expiry_.size() <= 2 * table_.size() + kSpareItems) {
    return;
  }
  std::vector<ExpiryHeap::Item> items;
  items.reserve(table_.size());
  for (const OrderedSlots::Item& item : order_.items()) {
    if (item.slot != OrderedSlots::kErased && table_.value(item.slot).lapse == 0) {
      Record& living = table_.value(item.slot);
      living.alarm_us = due_us(living.entry);
      items.push_back({living.alarm_us, item.slot});
    }
  }
  expiry_.assign(std::move(items));
}

void Registry::leave_sketch(Record& record) noexcept {
  if (!record.in_sketch) {
    return;
  }
  for (Sketch& sketch : sketches_) {
    sketch.remove(record.fingerprint);
  }
  record.in_sketch = false;
}

}  // namespace peercore::registry
