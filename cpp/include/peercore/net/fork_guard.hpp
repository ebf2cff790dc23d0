#pragma once

#include <atomic>
#include <memory>

namespace peercore::net {

/// Remembers the process that something belongs to. After a fork the child must not touch what it shares with its
/// parent: an epoll set (removing a descriptor there removes it for the parent), a connection (bytes sent on it mix
/// with the parent's), a thread (it does not exist in the child).
///
/// Thread safety: all of it. A question costs one relaxed read, no system call: a pthread_atfork handler counts.
class ForkGuard {
 public:
  ForkGuard() noexcept;
  /// True in a child that was forked after this was made.
  [[nodiscard]] bool forked() const noexcept { return generation_ != forks_seen_.load(std::memory_order_relaxed); }

 private:
  static inline std::atomic<int> forks_seen_{0};
  int generation_;
};

/// Keeps `part` for ever. For what a child inherits and cannot take down: a lock that a thread of the parent holds,
/// a thread that does not exist here.
void leave_to_parent(std::shared_ptr<void> part);

}  // namespace peercore::net
