#pragma once

#include <atomic>
#include <memory>

namespace peercore::net {

/// Detects a fork. A child must not touch what it shares with its parent (a poller, a connection) or what it lacks
/// (a thread). Thread-safe; a check is one relaxed load.
class ForkGuard {
 public:
  ForkGuard() noexcept;
  /// True in a child that was forked after this was made.
  [[nodiscard]] bool forked() const noexcept { return generation_ != forks_seen_.load(std::memory_order_relaxed); }

 private:
  static inline std::atomic<int> forks_seen_{0};
  int generation_;
};

/// Leaks `part`. For objects that a forked child cannot destroy, such as a held lock or a thread.
void leak_in_child(std::shared_ptr<void> part);

}  // namespace peercore::net
