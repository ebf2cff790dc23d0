#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <vector>

#include "peercore/base/result.hpp"
#include "peercore/net/file_descriptor.hpp"
#include "peercore/net/fork_guard.hpp"
#include "peercore/net/system_calls.hpp"

namespace peercore::net {

/// A level-triggered epoll set. Loop thread only. It owns no socket or handler: remove a descriptor before closing it.
///
/// In a forked child `add` and `modify` return Errc::forked and the rest does nothing, so the parent's set is
/// unchanged.
class Poller {
 public:
  class Handler {
   public:
    /// `events` as epoll reports them: EPOLLIN, EPOLLOUT, EPOLLRDHUP, EPOLLHUP, EPOLLERR. Must not throw. May add,
    /// modify and remove any descriptor, its own too, and may destroy itself after that.
    virtual void on_ready(std::uint32_t events) = 0;

   protected:
    Handler() = default;
    Handler(const Handler&) = default;
    Handler& operator=(const Handler&) = default;
    ~Handler() = default;
  };

  /// The maximum for one `dispatch`.
  static constexpr std::size_t kMaxEvents = 256;

  /// Errc::connect_failed when descriptors run out.
  [[nodiscard]] static Result<std::unique_ptr<Poller>> create(SystemCalls& calls = SystemCalls::real());

  /// Readable while a handler has something to do.
  [[nodiscard]] int fd() const noexcept { return epoll_.get(); }

  /// Calls `handler` whenever one of `events` (EPOLLIN, EPOLLOUT, EPOLLRDHUP; 0 for errors and hang-ups only) is there.
  /// `fd` must not be in the set. Errors: Errc::connect_failed with the system's reason, Errc::forked.
  Result<void> add(int fd, std::uint32_t events, Handler& handler);
  /// Changes the events. Free when they are unchanged.
  Result<void> modify(int fd, std::uint32_t events, Handler& handler);
  /// No call follows, even for an event already fetched. Does nothing unless `fd` is registered with this handler.
  void remove(int fd, const Handler& handler) noexcept;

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

  Poller(SystemCalls& calls, FileDescriptor epoll) noexcept : calls_(calls), epoll_(std::move(epoll)) {}
  [[nodiscard]] Entry* find(int fd, const Handler& handler) noexcept;
  [[nodiscard]] int control(int operation, int fd, const Entry& entry) noexcept;

  SystemCalls& calls_;
  FileDescriptor epoll_;
  ForkGuard guard_;
  std::vector<Entry> entries_;  ///< indexed by descriptor
  std::size_t size_ = 0;
};

}  // namespace peercore::net
