#include "peercore/registry/registry.hpp"

namespace peercore::registry {

Registry::Cleaned Registry::cleanup_expired(std::int64_t now_us, const std::function<void(Slot)>& removed) {
  expire(now_us);
  const std::vector<OrderedSlots::Item> lapsed = lapsed_.items();  // a copy: erasing changes it
  Cleaned cleaned;
  for (const OrderedSlots::Item& item : lapsed) {
    const Slot slot = item.slot;
    if (slot == OrderedSlots::kErased) {
      continue;
    }
    const bool tombstone = entry(slot).status() == crdt::Status::tombstone;
    if (!tombstone && table_.value(slot).own && config_.keep_own_expired) {
      continue;
    }
    if (removed) {
      removed(slot);
    }
    ++(tombstone ? cleaned.tombstones : cleaned.expired);
    erase(slot);
  }
  return cleaned;
}

const Sketch& Registry::sketch(std::size_t level, std::int64_t now_us) {
  expire(now_us);
  if (sketches_.empty()) {
    build_sketches();
  }
  for (const Slot slot : dirty_) {
    if (table_.occupied(slot) && table_.value(slot).dirty) {
      enter_sketch(slot);
    }
  }
  dirty_.clear();
  return sketches_[level];
}

// ---- expiry

// Advances to `now_us`: what has become due goes to lapsed_ and leaves the sketches.
void Registry::expire(std::int64_t now_us) {
  if (now_us < expired_until_us_) {
    revive_later_than(now_us);
  }
  expired_until_us_ = now_us;
  while (const auto item = expiry_.pop_before(now_us)) {
    if (!table_.occupied(item->slot)) {
      continue;
    }
    Record& record = table_.value(item->slot);
    if (record.lapse != 0 || record.alarm_us != item->time) {
      continue;  // an old item
    }
    if (due_us(record.entry) < now_us) {
      lapse(item->slot);
    } else {
      arm(item->slot);
    }
  }
}

void Registry::lapse(Slot slot) {
  Record& record = table_.value(slot);
  record.lapse = next_lapse_++;
  lapsed_.insert(record.lapse, slot);
  leave_sketch(record);
}

// The wall clock was stepped back: what had become due is not any more.
void Registry::revive_later_than(std::int64_t now_us) {
  const std::vector<OrderedSlots::Item> lapsed = lapsed_.items();
  for (const OrderedSlots::Item& item : lapsed) {
    if (item.slot != OrderedSlots::kErased && due_us(entry(item.slot)) >= now_us) {
      rearm(item.slot);
      touch(item.slot);
    }
  }
}

// ---- the sketches

void Registry::enter_sketch(Slot slot) {
  Record& record = table_.value(slot);
  record.dirty = false;
  if (record.in_sketch || record.lapse != 0) {
    return;
  }
  const std::uint64_t value = fingerprint(slot);
  for (Sketch& sketch : sketches_) {
    sketch.add(value);
  }
  record.in_sketch = true;
}

void Registry::build_sketches() {
  dirty_.clear();
  for (std::size_t level = 0; level < Sketch::kLevels; ++level) {
    sketches_.emplace_back(level);
  }
  for (const OrderedSlots::Item& item : order_.items()) {
    if (item.slot != OrderedSlots::kErased) {
      table_.value(item.slot).in_sketch = false;
      enter_sketch(item.slot);
    }
  }
}

}  // namespace peercore::registry
