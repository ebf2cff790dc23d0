#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <vector>

#include "peercore/base/platform/events.hpp"
#include "peercore/base/result.hpp"
#include "peercore/net/fork_guard.hpp"
#include "peercore/net/system_calls.hpp"

namespace peercore::net {

using platform::kEdgeTriggered;
using platform::kError;
using platform::kHangUp;
using platform::kReadable;
using platform::kWritable;

/// Calls handlers for the events of descriptors, level-triggered, and for one alarm. Loop thread only. It owns no
/// socket or handler: remove a descriptor before closing it.
///
/// In a forked child `add` and `modify` return Errc::forked and the rest does nothing, so the parent's set is
/// unchanged.
class Poller {
 public:
  class Handler {
   public:
    /// `events` are kReadable, kWritable, kHangUp and kError. Must not throw. May add,
    /// modify and remove any descriptor, its own too, and may destroy itself after that.
    virtual void on_ready(std::uint32_t events) = 0;

   protected:
    Handler() = default;
    Handler(const Handler&) = default;
    Handler& operator=(const Handler&) = default;
    ~Handler() = default;
  };

  /// The maximum for one `dispatch`.
  static constexpr std::size_t kMaxEvents = platform::EventSet::kMaxEvents;

  /// Errc::connect_failed when descriptors or threads run out.
  [[nodiscard]] static Result<std::unique_ptr<Poller>> create(SystemCalls& calls = SystemCalls::real());

  /// Becomes readable when a handler has something to do. It may stay so until a `dispatch` has found nothing.
  [[nodiscard]] int fd() const noexcept { return set_->fd(); }

  /// Calls `handler` whenever one of `events` (kReadable, kWritable; 0 for errors and hang-ups only) is there.
  /// `fd` must not be in the set. Errors: Errc::connect_failed with the system's reason, Errc::forked.
  Result<void> add(int fd, std::uint32_t events, Handler& handler);
  /// Changes the events. Free when they are unchanged.
  Result<void> modify(int fd, std::uint32_t events, Handler& handler);
  /// No call follows, even for an event already fetched. Does nothing unless `fd` is registered with this handler.
  void remove(int fd, const Handler& handler) noexcept;

  /// Calls `handler` once, at that reading of `SystemClock::monotonic` or later. Replaces an earlier alarm.
  [[nodiscard]] bool set_alarm(Seconds when, Handler& handler) noexcept;

  /// Handles up to `max` ready events without blocking, and returns their number.
  std::size_t dispatch(std::size_t max);

  /// Calls the handler of `fd`, if any, with synthetic `events`.
  void inject(int fd, std::uint32_t events);
  /// The events registered for `fd`, if any.
  [[nodiscard]] std::optional<std::uint32_t> wanted(int fd) const noexcept;

  /// Descriptors in the set.
  [[nodiscard]] std::size_t size() const noexcept { return size_; }

 private:
  struct Entry {
    Handler* handler = nullptr;
    std::uint32_t events = 0;
    /// Distinguishes reuses of the descriptor number, so that a stale event is ignored.
    std::uint32_t generation = 0;
  };

  explicit Poller(std::unique_ptr<platform::EventSet> set) noexcept : set_(std::move(set)) {}
  [[nodiscard]] Entry* find(int fd, const Handler& handler) noexcept;

  std::unique_ptr<platform::EventSet> set_;
  ForkGuard guard_;
  std::vector<Entry> entries_;  ///< indexed by descriptor
  std::size_t size_ = 0;
  Handler* alarm_handler_ = nullptr;
};

}  // namespace peercore::net
