#include "peercore/net/fork_guard.hpp"

#include <pthread.h>

#include <atomic>
#include <utility>
#include <vector>

namespace peercore::net {

ForkGuard::ForkGuard() noexcept : generation_(forks_seen_.load(std::memory_order_relaxed)) {
  // Registered on first use, so that importing the module has no side effect. It fails only when memory runs out.
  [[maybe_unused]] static const int registered =
      pthread_atfork(nullptr, nullptr, [] { forks_seen_.fetch_add(1, std::memory_order_relaxed); });
}

void leak_in_child(std::shared_ptr<void> part) {
  static auto* const left = new std::vector<std::shared_ptr<void>>;
  left->push_back(std::move(part));
}

}  // namespace peercore::net
