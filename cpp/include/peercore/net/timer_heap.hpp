#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "peercore/base/clock.hpp"

namespace peercore::net {

/// A timer handle. It is inert when default-constructed, fired or cancelled (the generation has 32 bits).
struct Timer {
  std::uint32_t slot = 0;
  std::uint32_t generation = 0;

  friend bool operator==(const Timer&, const Timer&) = default;
};

/// The timers of one event loop, on any monotonic clock. Not thread-safe. Cancel a handler's timers before destroying
/// it.
/// `schedule` and `cancel` are O(log n), O(1) for a typical timeout, and do not allocate in the steady state.
class TimerHeap {
 public:
  class Handler {
   public:
    /// The timer is already removed. Must not throw. May schedule and cancel timers.
    virtual void on_timer(Timer timer, std::uint64_t tag) = 0;

   protected:
    Handler() = default;
    Handler(const Handler&) = default;
    Handler& operator=(const Handler&) = default;
    ~Handler() = default;
  };

  /// Calls `handler.on_timer(timer, tag)` at `when`. A past time is due at once.
  Timer schedule(Seconds when, Handler& handler, std::uint64_t tag = 0);
  /// True if the timer was scheduled.
  bool cancel(Timer timer) noexcept;
  [[nodiscard]] bool is_scheduled(Timer timer) const noexcept;

  /// When the earliest timer is due.
  [[nodiscard]] std::optional<Seconds> next() const noexcept;
  /// Fires due timers in order of time, then of scheduling, and returns their number. That is bounded by `max` and the
  /// initial size, so a handler that reschedules itself cannot starve the loop.
  std::size_t run_due(Seconds now, std::size_t max);

  [[nodiscard]] std::size_t size() const noexcept { return heap_.size(); }
  [[nodiscard]] std::size_t memory_bytes() const noexcept;

 private:
  struct Item {
    Seconds when;
    std::uint64_t order;  ///< counts up: equal times stay in order
    std::uint32_t slot;

    [[nodiscard]] bool before(const Item& other) const noexcept {
      return when < other.when || (when == other.when && order < other.order);
    }
  };
  struct Slot {
    Handler* handler = nullptr;
    std::uint64_t tag = 0;
    std::uint32_t generation = 1;
    std::uint32_t position = 0;  ///< in the heap, or the next free slot
  };

  /// Children per node: a node and its children share two cache lines, and the heap is half as deep as a binary one.
  static constexpr std::size_t kArity = 4;

  [[nodiscard]] std::uint32_t take_slot();
  void free_slot(std::uint32_t slot) noexcept;
  void place(std::size_t position, const Item& item) noexcept;
  void sift_up(std::size_t position, const Item& item) noexcept;
  void sift_down(std::size_t position, const Item& item) noexcept;
  void remove_at(std::size_t position) noexcept;

  static constexpr std::uint32_t kNone = ~std::uint32_t{0};
  std::vector<Item> heap_;
  std::vector<Slot> slots_;
  std::uint32_t free_ = kNone;
  std::uint64_t order_ = 0;
};

}  // namespace peercore::net
