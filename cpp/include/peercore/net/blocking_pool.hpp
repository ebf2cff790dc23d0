#pragma once

#include <chrono>
#include <cstddef>
#include <functional>
#include <memory>

#include "peercore/net/fork_guard.hpp"

namespace peercore::net {

/// A thread pool for blocking calls, such as name lookups. Its threads start on demand, block all signals and
/// never take the GIL.
///
/// Each thread reserves some 70 MB of address space, for its stack and malloc arena, so a burst of quick calls must not
/// start them all. Calls begin in the order of submission, and at most kMaxRecentCalls recent ones run at once. A call
/// stops being recent after `slow_after`. One further thread waits for that time while work is queued.
///
/// Thread-safe. In a forked child `submit` returns false, and `shared` creates a new pool.
class BlockingPool {
 public:
  using Work = std::function<void()>;

  /// An unresponsive name server occupies a thread for up to half a minute, and must not delay other names.
  static constexpr std::size_t kMaxThreads = 64;
  static constexpr std::size_t kMaxRecentCalls = 4;
  /// A healthy name server responds within this time.
  static constexpr std::chrono::milliseconds kSlowAfter{100};
  /// This many threads stay once they have been started. The others end after the idle timeout.
  static constexpr std::size_t kKeptThreads = 4;
  static constexpr std::chrono::milliseconds kIdleTimeout = std::chrono::seconds{30};

  /// The process-wide pool, created on first use.
  [[nodiscard]] static std::shared_ptr<BlockingPool> shared();
  /// Closes that pool at interpreter exit. The next `shared` creates another.
  static void close_shared();

  explicit BlockingPool(std::chrono::milliseconds idle_timeout = kIdleTimeout,
                        std::chrono::milliseconds slow_after = kSlowAfter);
  BlockingPool(const BlockingPool&) = delete;
  BlockingPool& operator=(const BlockingPool&) = delete;
  ~BlockingPool();

  /// Runs `work`, which must not throw, on a pool thread. If all are busy and no further one can be started, the work
  /// waits for them. False if closed, forked, or there is no thread at all.
  bool submit(Work work);

  /// Discards queued work and waits for idle threads. A running call is not awaited, so it must own what it uses.
  void close();

  [[nodiscard]] bool forked() const noexcept { return guard_.forked(); }

 private:
  struct Core;

  ForkGuard guard_;
  std::shared_ptr<Core> core_;
};

}  // namespace peercore::net
