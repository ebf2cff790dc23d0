#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>

#include "peercore/base/clock.hpp"
#include "peercore/base/result.hpp"
#include "peercore/net/doorbell.hpp"
#include "peercore/net/file_descriptor.hpp"
#include "peercore/net/fork_guard.hpp"
#include "peercore/net/inbox.hpp"
#include "peercore/net/poller.hpp"
#include "peercore/net/system_calls.hpp"
#include "peercore/net/timer_heap.hpp"
#include "peercore/net/tls_buffers.hpp"

namespace peercore::net {

/// What one event loop has of the runtime: its sockets, its timers, and the inbox through which other threads reach it.
/// The loop watches `fd()` alone (`add_reader`) and calls `turn` when it is readable; sockets, inbox and the one timer
/// of the system (a timerfd) are all in that set.
///
/// Thread safety: none but what `inbox()` says for itself; everything happens on the loop's thread.
/// Ownership: whoever has something in the poller or a timer scheduled takes it out before the driver goes.
/// Time: the clock's monotonic seconds. A timer never fires early, and late by what the loop is late.
/// Idle: with nothing to do there is no wake-up. A timer that was cancelled may cause one, once.
/// Fork: in a child `turn` does nothing; make a new driver there.
class LoopDriver final : private Poller::Handler {
 public:
  /// Errc::connect_failed with the system's reason when there is no descriptor left. `clock` and `calls` outlive it.
  [[nodiscard]] static Result<std::unique_ptr<LoopDriver>> create(const Clock& clock,
                                                                  SystemCalls& calls = SystemCalls::real());
  LoopDriver(const LoopDriver&) = delete;
  LoopDriver& operator=(const LoopDriver&) = delete;
  ~LoopDriver();

  [[nodiscard]] int fd() const noexcept { return poller_->fd(); }
  [[nodiscard]] bool forked() const noexcept { return guard_.forked(); }
  [[nodiscard]] Seconds now() const noexcept { return clock_.monotonic(); }
  [[nodiscard]] SystemCalls& calls() noexcept { return calls_; }
  [[nodiscard]] Poller& poller() noexcept { return *poller_; }
  [[nodiscard]] const std::shared_ptr<Inbox>& inbox() const noexcept { return inbox_; }
  /// Working memory of all TLS streams on this loop.
  [[nodiscard]] TlsBuffers& tls_buffers() noexcept { return tls_buffers_; }

  /// Null when there is no descriptor left for it.
  [[nodiscard]] Doorbell* doorbell();

  /// As TimerHeap's.
  Timer schedule(Seconds when, TimerHeap::Handler& handler, std::uint64_t tag = 0);
  bool cancel(Timer timer) noexcept { return timers_.cancel(timer); }
  [[nodiscard]] const TimerHeap& timers() const noexcept { return timers_; }

  /// Does what is ready: at most `most` events, and as many due timers once every descriptor that is ready has had its
  /// turn. Does not wait. Returns how much that was. What is left keeps `fd()` readable.
  std::size_t turn(std::size_t most = Poller::kMostEvents);
  /// For `turn`: only what has come through shared memory, which takes no system call.
  static constexpr std::size_t kMemoryOnly = 0;
  /// The pause between two turns of somebody who does not sleep: lets other threads have the core, and watches shared
  /// memory for some microseconds. True: something has come there, and the rest can wait for the turn after the next.
  [[nodiscard]] bool look_out() noexcept;

  /// While it lives, turns follow each other and whoever shares memory with this loop need not wake it: so it is asked
  /// for that once at the end, not after every turn.
  class Awake {
   public:
    explicit Awake(LoopDriver& loop) noexcept : loop_(loop) { ++loop.awake_; }
    Awake(const Awake&) = delete;
    Awake& operator=(const Awake&) = delete;
    ~Awake() {
      --loop_.awake_;
      loop_.wait_anew();
    }

   private:
    LoopDriver& loop_;
  };
  /// Before a wait while Awake. False: there is something to do now, and `fd()` would not tell.
  [[nodiscard]] bool rest() noexcept;
  /// To be called when what is waited for in shared memory has changed. `fd()` tells of what is there already.
  void wait_anew() noexcept;

 private:
  LoopDriver(const Clock& clock, SystemCalls& calls) noexcept : clock_(clock), calls_(calls) {}
  void on_ready(std::uint32_t events) override;
  void arm();
  [[nodiscard]] bool is_round_over(std::size_t events, std::size_t most) noexcept;

  const Clock& clock_;
  SystemCalls& calls_;
  ForkGuard guard_;
  std::unique_ptr<Poller> poller_;
  FileDescriptor timer_;
  std::shared_ptr<Inbox> inbox_;
  std::unique_ptr<Doorbell> doorbell_;  ///< as soon as it is needed
  TimerHeap timers_;
  TlsBuffers tls_buffers_;
  std::optional<Seconds> armed_for_;  ///< what the timerfd is set to; nothing when it is not
  std::size_t seen_ = 0;              ///< events since timers had their turn
  bool polled_ = true;                ///< the last turn has seen to descriptors and timers
  bool in_turn_ = false;
  int awake_ = 0;
};

}  // namespace peercore::net
