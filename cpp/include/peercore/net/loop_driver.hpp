#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <utility>

#include "peercore/base/clock.hpp"
#include "peercore/base/result.hpp"
#include "peercore/net/doorbell.hpp"
#include "peercore/net/fork_guard.hpp"
#include "peercore/net/inbox.hpp"
#include "peercore/net/poller.hpp"
#include "peercore/net/scheduler.hpp"
#include "peercore/net/system_calls.hpp"
#include "peercore/net/tls_buffers.hpp"

namespace peercore::net {

/// One event loop's sockets, timers and inbox, behind a single descriptor. The loop watches `fd()` (`add_reader`) and
/// calls `turn` when it is readable.
///
/// Loop thread only, except for `inbox()`. Remove descriptors and cancel timers before destroying it. A timer never
/// fires early. An idle loop does not wake up, except once for a cancelled timer. In a forked child `turn` does
/// nothing.
class LoopDriver final : public Scheduler, private Poller::Handler {
 public:
  /// Errc::connect_failed when descriptors run out. `clock` and `calls` outlive it.
  [[nodiscard]] static Result<std::unique_ptr<LoopDriver>> create(const Clock& clock,
                                                                  SystemCalls& calls = SystemCalls::real());
  LoopDriver(const LoopDriver&) = delete;
  LoopDriver& operator=(const LoopDriver&) = delete;
  ~LoopDriver();

  [[nodiscard]] int fd() const noexcept { return poller_->fd(); }
  [[nodiscard]] bool forked() const noexcept { return guard_.forked(); }
  [[nodiscard]] SystemCalls& calls() noexcept { return calls_; }
  [[nodiscard]] Poller& poller() noexcept { return *poller_; }
  [[nodiscard]] const std::shared_ptr<Inbox>& inbox() const noexcept { return inbox_; }
  /// Working memory of all TLS streams on this loop.
  [[nodiscard]] TlsBuffers& tls_buffers() noexcept { return tls_buffers_; }

  /// Null when descriptors run out.
  [[nodiscard]] Doorbell* doorbell();

  /// Where a listener could not accept, and the `errno`.
  struct AcceptFailure {
    std::string address;
    int number = 0;
  };
  /// Keeps the latest failure for the loop's owner, because the core has no log.
  void report(AcceptFailure failure) { accept_failure_ = std::move(failure); }
  [[nodiscard]] std::optional<AcceptFailure> pop_accept_failure() noexcept {
    return std::exchange(accept_failure_, {});
  }

  /// One non-blocking iteration: up to `max` events, then up to `max` due timers once all ready descriptors were
  /// served. Returns how many it handled. Remaining work keeps `fd()` readable.
  std::size_t turn(std::size_t max = Poller::kMaxEvents);
  /// For `turn`: poll shared memory only, without a system call.
  static constexpr std::size_t kMemoryOnly = 0;
  /// One step of busy polling: yields the core and polls shared memory for a few microseconds. True if that is ready,
  /// so the next turn may be `kMemoryOnly`.
  [[nodiscard]] bool poll_briefly() noexcept;
  /// Whether `turn(kMemoryOnly)` has something to do.
  [[nodiscard]] bool has_memory_input() const noexcept;

  /// Marks a run of consecutive turns. Peers are asked to ring the doorbell once at its end, not after every turn.
  class Awake {
   public:
    explicit Awake(LoopDriver& loop) noexcept : loop_(loop) { ++loop.awake_; }
    Awake(const Awake&) = delete;
    Awake& operator=(const Awake&) = delete;
    ~Awake() {
      --loop_.awake_;
      loop_.update_wait();
    }

   private:
    LoopDriver& loop_;
  };
  /// Call before sleeping while Awake. False if there is work that `fd()` would not report.
  [[nodiscard]] bool rest() noexcept;
  /// Call when the conditions awaited in shared memory have changed. Makes `fd()` readable if they already hold.
  void update_wait() noexcept;

 private:
  LoopDriver(const Clock& clock, SystemCalls& calls) noexcept : Scheduler(clock), calls_(calls) {}
  void on_ready(std::uint32_t events) override;
  void on_scheduled() override;
  void arm();
  [[nodiscard]] bool is_poll_round_done(std::size_t events, std::size_t max) noexcept;

  SystemCalls& calls_;
  ForkGuard guard_;
  std::unique_ptr<Poller> poller_;
  std::shared_ptr<Inbox> inbox_;
  std::unique_ptr<Doorbell> doorbell_;  ///< created on demand
  TlsBuffers tls_buffers_;
  std::optional<AcceptFailure> accept_failure_;
  std::optional<Seconds> armed_for_;  ///< the time of the poller's alarm, if set
  std::size_t seen_ = 0;              ///< events since timers last ran
  bool polled_ = true;                ///< the last turn polled descriptors and timers
  bool in_turn_ = false;
  int awake_ = 0;
};

}  // namespace peercore::net
