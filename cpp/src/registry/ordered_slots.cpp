#include "peercore/registry/ordered_slots.hpp"

#include <algorithm>

#include "peercore/base/assert.hpp"

namespace peercore::registry {
namespace {

// Below this many items, erased ones are cheaper to keep than to take out.
constexpr std::size_t kSmall = 16;
// A vector this many times larger than its content gives memory back.
constexpr std::size_t kSlack = 4;

template <class Items>
auto place_of(Items& items, std::uint64_t order) noexcept {
  return std::lower_bound(items.begin(), items.end(), order,
                          [](const OrderedSlots::Item& item, std::uint64_t wanted) { return item.order < wanted; });
}

}  // namespace

void OrderedSlots::insert(std::uint64_t order, Slot slot) {
  if (items_.empty() || items_.back().order < order) {
    items_.push_back({order, slot});
    ++live_;
    return;
  }
  const auto place = place_of(items_, order);  // there is one that is not smaller: the last
  if (place->order != order) {
    items_.insert(place, {order, slot});
    ++live_;
    return;
  }
  live_ += place->slot == kErased ? 1 : 0;
  place->slot = slot;
}

bool OrderedSlots::erase(std::uint64_t order) noexcept {
  const auto place = place_of(items_, order);
  if (place == items_.end() || place->order != order || place->slot == kErased) {
    return false;
  }
  place->slot = kErased;
  --live_;
  if (live_ == 0 || (items_.size() > kSmall && live_ * 2 <= items_.size())) {
    compact();
  }
  return true;
}

void OrderedSlots::clear() noexcept {
  items_.clear();
  live_ = 0;
}

void OrderedSlots::compact() noexcept {
  items_.erase(std::remove_if(items_.begin(), items_.end(), [](const Item& item) { return item.slot == kErased; }),
               items_.end());
  PEERCORE_ASSERT(items_.size() == live_);
  if (items_.capacity() > kSmall && items_.capacity() > items_.size() * kSlack) {
    items_.shrink_to_fit();  // does nothing when there is no memory for it
  }
}

}  // namespace peercore::registry
