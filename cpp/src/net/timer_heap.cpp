#include "peercore/net/timer_heap.hpp"

#include <algorithm>

#include "peercore/base/assert.hpp"

namespace peercore::net {

std::uint32_t TimerHeap::take_slot() {
  if (free_ == kNone) {
    slots_.emplace_back();
    return static_cast<std::uint32_t>(slots_.size() - 1);
  }
  const std::uint32_t slot = free_;
  PEERCORE_ASSERT(slots_[slot].handler == nullptr);
  free_ = slots_[slot].position;
  return slot;
}

void TimerHeap::free_slot(std::uint32_t slot) noexcept {
  Slot& freed = slots_[slot];
  freed.handler = nullptr;
  // 0 is what a default-constructed Timer has.
  freed.generation += freed.generation == ~std::uint32_t{0} ? 2U : 1U;
  freed.position = free_;
  free_ = slot;
}

void TimerHeap::place(std::size_t position, const Item& item) noexcept {
  heap_[position] = item;
  slots_[item.slot].position = static_cast<std::uint32_t>(position);
}

void TimerHeap::sift_up(std::size_t position, const Item& item) noexcept {
  while (position > 0) {
    const std::size_t parent = (position - 1) / kArity;
    if (!item.before(heap_[parent])) {
      break;
    }
    place(position, heap_[parent]);
    position = parent;
  }
  place(position, item);
}

void TimerHeap::sift_down(std::size_t position, const Item& item) noexcept {
  while (true) {
    const std::size_t first = position * kArity + 1;
    if (first >= heap_.size()) {
      break;
    }
    const std::size_t end = std::min(first + kArity, heap_.size());
    std::size_t least = first;
    for (std::size_t child = first + 1; child < end; ++child) {
      least = heap_[child].before(heap_[least]) ? child : least;
    }
    if (!heap_[least].before(item)) {
      break;
    }
    place(position, heap_[least]);
    position = least;
  }
  place(position, item);
}

// Moves the last item into the gap and restores the heap order.
void TimerHeap::remove_at(std::size_t position) noexcept {
  PEERCORE_ASSERT(position < heap_.size() && slots_[heap_[position].slot].position == position);
  const Item last = heap_.back();
  heap_.pop_back();
  if (position == heap_.size()) {
    return;
  }
  if (position > 0 && last.before(heap_[(position - 1) / kArity])) {
    sift_up(position, last);
  } else {
    sift_down(position, last);
  }
}

Timer TimerHeap::schedule(Seconds when, Handler& handler, std::uint64_t tag) {
  const std::uint32_t slot = take_slot();
  slots_[slot].handler = &handler;
  slots_[slot].tag = tag;
  const Item item{when, order_++, slot};
  heap_.push_back(item);
  sift_up(heap_.size() - 1, item);
  return {slot, slots_[slot].generation};
}

bool TimerHeap::is_scheduled(Timer timer) const noexcept {
  return timer.slot < slots_.size() && slots_[timer.slot].generation == timer.generation &&
         slots_[timer.slot].handler != nullptr;
}

bool TimerHeap::cancel(Timer timer) noexcept {
  if (!is_scheduled(timer)) {
    return false;
  }
  PEERCORE_ASSERT(heap_[slots_[timer.slot].position].slot == timer.slot);
  remove_at(slots_[timer.slot].position);
  free_slot(timer.slot);
  return true;
}

std::optional<Seconds> TimerHeap::next() const noexcept {
  return heap_.empty() ? std::nullopt : std::optional(heap_.front().when);
}

std::size_t TimerHeap::run_due(Seconds now, std::size_t max) {
  std::size_t left = std::min(max, heap_.size());
  std::size_t called = 0;
  for (; left > 0 && !heap_.empty() && heap_.front().when <= now; --left) {
    const std::uint32_t slot = heap_.front().slot;
    const Slot due = slots_[slot];
    remove_at(0);
    free_slot(slot);
    ++called;
    due.handler->on_timer({slot, due.generation}, due.tag);
  }
  return called;
}

std::size_t TimerHeap::memory_bytes() const noexcept {
  return heap_.capacity() * sizeof(Item) + slots_.capacity() * sizeof(Slot);
}

}  // namespace peercore::net
