#include "peercore/net/blocking_pool.hpp"

#include <asio/executor_work_guard.hpp>
#include <asio/io_context.hpp>
#include <asio/post.hpp>
#include <system_error>
#include <thread>
#include <utility>

#include "peercore/base/mutex.hpp"
#include "peercore/base/signals_blocked.hpp"

namespace peercore::net {

/// Shared with the threads, so that a blocking call may outlive the pool. Lock order: `mutex`, then asio's.
struct BlockingPool::Core {
  using WorkGuard = asio::executor_work_guard<asio::io_context::executor_type>;

  explicit Core(std::chrono::milliseconds idle_timeout_) : idle_timeout(idle_timeout_) {}

  const std::chrono::milliseconds idle_timeout;
  asio::io_context blocking;
  WorkGuard blocking_guard{asio::make_work_guard(blocking)};

  Mutex mutex;
  Condition changed;
  std::size_t threads PEERCORE_GUARDED_BY(mutex) = 0;
  std::size_t queued PEERCORE_GUARDED_BY(mutex) = 0;  ///< not yet started
  std::size_t busy PEERCORE_GUARDED_BY(mutex) = 0;    ///< running
  bool closed PEERCORE_GUARDED_BY(mutex) = false;

  bool start_thread(const std::shared_ptr<Core>& self) PEERCORE_REQUIRES(mutex);
  void serve() PEERCORE_EXCLUDES(mutex);
  void run_blocking(Work work) PEERCORE_EXCLUDES(mutex);
};

// Starts another thread if all are busy. Fails only if there is none at all.
bool BlockingPool::Core::start_thread(const std::shared_ptr<Core>& self) {
  if (queued + busy < threads || threads == kMaxThreads) {
    return true;
  }
  const SignalsBlocked blocked;
  try {
    std::thread([self] { self->serve(); }).detach();
  } catch (const std::system_error&) {
    return threads > 0;
  }
  ++threads;
  return true;
}

// The body of each thread. It ends when the pool is closed, or when it is a surplus thread and has been idle.
void BlockingPool::Core::serve() {
  bool was_idle = false;
  while (true) {
    bool is_surplus = false;
    {
      const MutexLock lock(mutex);
      is_surplus = threads > kKeptThreads;
      // Work that was submitted just as the wait ended may count on this thread.
      const bool is_needed = queued + busy >= threads;
      if (blocking.stopped() || (was_idle && is_surplus && !is_needed)) {
        --threads;
        changed.notify_all();
        return;
      }
    }
    was_idle = (is_surplus ? blocking.run_one_for(idle_timeout) : blocking.run_one()) == 0;
  }
}

// After `close`, queued work is discarded.
void BlockingPool::Core::run_blocking(Work work) {
  {
    const MutexLock lock(mutex);
    --queued;
    if (closed) {
      return;
    }
    ++busy;
  }
  work();
  work = nullptr;  // while still busy: it may own the pool, whose destructor waits for the threads that are not
  const MutexLock lock(mutex);
  --busy;
  changed.notify_all();
}

BlockingPool::BlockingPool(std::chrono::milliseconds idle_timeout) : core_(std::make_shared<Core>(idle_timeout)) {}

BlockingPool::~BlockingPool() {
  if (guard_.forked()) {
    // asio's locks may be held forever in the child.
    leak_in_child(std::move(core_));
    return;
  }
  close();
}

bool BlockingPool::submit(Work work) {
  if (guard_.forked()) {
    return false;
  }
  const MutexLock lock(core_->mutex);
  if (core_->closed || !core_->start_thread(core_)) {
    return false;
  }
  ++core_->queued;
  asio::post(core_->blocking,
             [core = core_.get(), work = std::move(work)]() mutable { core->run_blocking(std::move(work)); });
  return true;
}

void BlockingPool::close() {
  if (guard_.forked()) {
    return;
  }
  {
    const MutexLock lock(core_->mutex);
    if (std::exchange(core_->closed, true)) {
      return;
    }
  }
  core_->blocking.poll();  // discards the queued work
  core_->blocking.stop();  // otherwise idle threads would wait until the running calls have returned
  const MutexLock lock(core_->mutex);
  while (core_->threads > core_->busy) {
    core_->changed.wait(core_->mutex);
  }
}

namespace {

struct Shared {
  Mutex mutex;
  std::shared_ptr<BlockingPool> pool PEERCORE_GUARDED_BY(mutex);
};

// Never destroyed, because the destruction order at exit is unspecified.
Shared& shared_state() {
  static Shared* const state = new Shared;
  return *state;
}

}  // namespace

std::shared_ptr<BlockingPool> BlockingPool::shared() {
  Shared& state = shared_state();
  const MutexLock lock(state.mutex);
  if (state.pool == nullptr || state.pool->forked()) {
    state.pool = std::make_shared<BlockingPool>();
  }
  return state.pool;
}

void BlockingPool::close_shared() {
  std::shared_ptr<BlockingPool> pool;
  {
    Shared& state = shared_state();
    const MutexLock lock(state.mutex);
    pool = std::exchange(state.pool, nullptr);
  }
  if (pool != nullptr) {
    pool->close();
  }
}

}  // namespace peercore::net
