#pragma once

#include <cstdint>

#include "peercore/base/clock.hpp"
#include "peercore/net/timer_heap.hpp"

namespace peercore::net {

/// Time, timers and deferred work. A subclass decides when due timers run: LoopDriver in real time, a simulation in
/// virtual time. To defer work to the next loop iteration, schedule it for `now()`.
///
/// Not thread-safe. The clock outlives it; cancel a handler's timers before destroying the handler.
class Scheduler {
 public:
  Scheduler(const Scheduler&) = delete;
  Scheduler& operator=(const Scheduler&) = delete;

  [[nodiscard]] Seconds now() const noexcept { return clock_.monotonic(); }
  Timer schedule(Seconds when, TimerHeap::Handler& handler, std::uint64_t tag = 0) {
    const Timer timer = timers_.schedule(when, handler, tag);
    on_scheduled();
    return timer;
  }
  bool cancel(Timer timer) noexcept { return timers_.cancel(timer); }
  [[nodiscard]] bool is_scheduled(Timer timer) const noexcept { return timers_.is_scheduled(timer); }
  [[nodiscard]] const TimerHeap& timers() const noexcept { return timers_; }

 protected:
  explicit Scheduler(const Clock& clock) noexcept : clock_(clock) {}
  ~Scheduler() = default;
  /// The earliest timer may have changed.
  virtual void on_scheduled() = 0;

  TimerHeap timers_;

 private:
  const Clock& clock_;
};

}  // namespace peercore::net
