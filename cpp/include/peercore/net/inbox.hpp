#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>

#include "peercore/base/mutex.hpp"
#include "peercore/base/platform/events.hpp"
#include "peercore/base/result.hpp"
#include "peercore/net/fork_guard.hpp"
#include "peercore/net/poller.hpp"

namespace peercore::net {

/// Runs work from other threads on the loop thread. The loop is woken only when the inbox becomes non-empty.
///
/// `post` is thread-safe; the rest is for the loop thread. Its lock is taken last, and no item runs under it. Shared,
/// because a thread may post after the loop is gone; the item is then destroyed on that thread.
class Inbox final : private Poller::Handler {
 public:
  using Item = std::function<void()>;

  /// Errors as Poller::add's.
  [[nodiscard]] static Result<std::shared_ptr<Inbox>> create(Poller& poller, SystemCalls& calls = SystemCalls::real());
  Inbox(const Inbox&) = delete;
  Inbox& operator=(const Inbox&) = delete;
  ~Inbox() = default;

  /// Items run in order and must not throw. False if the inbox is closed or belongs to the parent process.
  bool post(Item item) PEERCORE_EXCLUDES(mutex_);
  [[nodiscard]] bool is_empty() PEERCORE_EXCLUDES(mutex_);
  /// Unregisters it and destroys the pending items.
  void close() PEERCORE_EXCLUDES(mutex_);

  /// Per loop iteration.
  static constexpr std::size_t kMaxItems = 256;

 private:
  Inbox(Poller& poller, platform::Wakeup event) noexcept : poller_(&poller), event_(std::move(event)) {}
  void on_ready(std::uint32_t events) override PEERCORE_EXCLUDES(mutex_);
  [[nodiscard]] bool take(Item& item) PEERCORE_EXCLUDES(mutex_);

  Poller* poller_;  ///< the loop's thread only; null once closed
  ForkGuard guard_;
  Mutex mutex_;
  platform::Wakeup event_ PEERCORE_GUARDED_BY(mutex_);
  std::deque<Item> items_ PEERCORE_GUARDED_BY(mutex_);
  bool closed_ PEERCORE_GUARDED_BY(mutex_) = false;
};

}  // namespace peercore::net
