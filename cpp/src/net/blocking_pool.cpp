#include "peercore/net/blocking_pool.hpp"

#include <asio/executor_work_guard.hpp>
#include <asio/io_context.hpp>
#include <asio/post.hpp>
#include <cstdint>
#include <iterator>
#include <list>
#include <system_error>
#include <thread>
#include <utility>

#include "peercore/base/mutex.hpp"
#include "peercore/base/signals_blocked.hpp"

namespace peercore::net {

/// Shared with the threads, so that a blocking call may outlive the pool. Lock order: `mutex`, then asio's.
struct BlockingPool::Core : std::enable_shared_from_this<Core> {
  using WorkGuard = asio::executor_work_guard<asio::io_context::executor_type>;
  using Time = std::chrono::steady_clock::time_point;

  Core(std::chrono::milliseconds idle_timeout_, std::chrono::milliseconds slow_after_)
      : idle_timeout(idle_timeout_), slow_after(slow_after_) {}

  const std::chrono::milliseconds idle_timeout;
  const std::chrono::milliseconds slow_after;
  asio::io_context blocking;
  WorkGuard blocking_guard{asio::make_work_guard(blocking)};

  Mutex mutex;
  Condition changed;
  std::size_t threads PEERCORE_GUARDED_BY(mutex) = 0;
  std::uint64_t submitted PEERCORE_GUARDED_BY(mutex) = 0;  ///< the number of calls so far, and the next one's ticket
  std::uint64_t begun PEERCORE_GUARDED_BY(mutex) = 0;      ///< the ticket of the next call to begin
  std::list<Time> running PEERCORE_GUARDED_BY(mutex);      ///< when each running call began, oldest first
  bool closed PEERCORE_GUARDED_BY(mutex) = false;

  bool start_thread() PEERCORE_REQUIRES(mutex);
  void serve() PEERCORE_EXCLUDES(mutex);
  Time next_start() const PEERCORE_REQUIRES(mutex);
  bool wait_for_turn(std::uint64_t ticket) PEERCORE_REQUIRES(mutex);
  void run_blocking(std::uint64_t ticket, Work work) PEERCORE_EXCLUDES(mutex);
};

// Starts another thread if all are busy. Fails only if there is none at all.
bool BlockingPool::Core::start_thread() {
  if (running.size() < threads || threads == kMaxThreads) {
    return true;
  }
  const SignalsBlocked blocked;
  try {
    std::thread([self = shared_from_this()] { self->serve(); }).detach();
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
      const bool is_needed = submitted - begun + running.size() >= threads;
      if (blocking.stopped() || (was_idle && is_surplus && !is_needed)) {
        --threads;
        changed.notify_all();
        return;
      }
    }
    was_idle = (is_surplus ? blocking.run_one_for(idle_timeout) : blocking.run_one()) == 0;
  }
}

// The time from which fewer than kMaxRecentCalls of the running calls are recent.
BlockingPool::Core::Time BlockingPool::Core::next_start() const {
  return running.size() < kMaxRecentCalls ? Time::min() : *std::prev(running.end(), kMaxRecentCalls) + slow_after;
}

// Waits until a call may begin. False if the pool is closed first.
bool BlockingPool::Core::wait_for_turn(std::uint64_t ticket) {
  while (!closed) {
    if (ticket != begun) {
      changed.wait(mutex);
    } else if (const Time start = next_start(); std::chrono::steady_clock::now() < start) {
      changed.wait_until(mutex, start);
    } else {
      return true;
    }
  }
  return false;
}

// After `close`, queued work is discarded.
void BlockingPool::Core::run_blocking(std::uint64_t ticket, Work work) {
  std::list<Time>::iterator entry;
  {
    const MutexLock lock(mutex);
    if (!wait_for_turn(ticket)) {
      return;
    }
    entry = running.insert(running.end(), std::chrono::steady_clock::now());
    if (++begun < submitted) {
      start_thread();  // to wait for the next call's turn, which may come before any running call returns
      changed.notify_all();
    }
  }
  work();
  work = nullptr;  // while still busy: it may own the pool, whose destructor waits for the threads that are not
  const MutexLock lock(mutex);
  running.erase(entry);
  changed.notify_all();
}

BlockingPool::BlockingPool(std::chrono::milliseconds idle_timeout, std::chrono::milliseconds slow_after)
    : core_(std::make_shared<Core>(idle_timeout, slow_after)) {}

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
  if (core_->closed || !core_->start_thread()) {
    return false;
  }
  asio::post(core_->blocking, [core = core_.get(), ticket = core_->submitted++, work = std::move(work)]() mutable {
    core->run_blocking(ticket, std::move(work));
  });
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
    core_->changed.notify_all();
  }
  core_->blocking.poll();  // discards the queued work
  core_->blocking.stop();  // otherwise idle threads would wait until the running calls have returned
  const MutexLock lock(core_->mutex);
  while (core_->threads > core_->running.size()) {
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
