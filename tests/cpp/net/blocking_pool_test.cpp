#include "peercore/net/blocking_pool.hpp"

#include <gtest/gtest.h>
#include <pthread.h>
#include <sys/wait.h>
#include <unistd.h>

#include <chrono>
#include <csignal>
#include <future>
#include <latch>
#include <memory>
#include <thread>

#if defined(__has_feature)
#if __has_feature(thread_sanitizer)
// A forked child of ours starts threads, which TSAN does not allow by itself.
extern "C" const char* __tsan_default_options() { return "die_after_fork=0"; }  // NOLINT
#endif
#endif

namespace peercore::net::testing {
namespace {

// For a pool whose calls count as slow almost at once, and for one whose calls never do.
constexpr std::chrono::milliseconds kSoon{1};
constexpr std::chrono::milliseconds kNever = std::chrono::hours{1};

// Threads of this process.
std::size_t thread_count() {
  std::size_t count = 0;
  const std::unique_ptr<FILE, int (*)(FILE*)> status(std::fopen("/proc/self/status", "r"), &std::fclose);
  char line[256];
  while (std::fgets(line, sizeof line, status.get()) != nullptr) {
    static_cast<void>(std::sscanf(line, "Threads: %zu", &count));
  }
  return count;
}

// A sanitizer starts a thread of its own with the first one: then that is there before anything is counted.
struct WithThreads {
  WithThreads() {
    std::promise<void> there;
    pool.submit([&] { there.set_value(); });
    there.get_future().wait();
  }
  BlockingPool pool;
};

// Occupies threads of a pool until it is destroyed.
class BlockedCalls {
 public:
  BlockedCalls(BlockingPool& pool, std::size_t count) {
    const std::shared_future<void> opened = gate_.get_future().share();
    for (std::size_t i = 0; i < count; ++i) {
      const auto begun = std::make_shared<std::promise<void>>();
      const std::future<void> has_begun = begun->get_future();
      EXPECT_TRUE(pool.submit([begun, opened] {
        begun->set_value();
        opened.wait();
      }));
      has_begun.wait();
    }
  }
  BlockedCalls(const BlockedCalls&) = delete;
  BlockedCalls& operator=(const BlockedCalls&) = delete;
  ~BlockedCalls() { gate_.set_value(); }

 private:
  std::promise<void> gate_;
};

// Makes the creation of threads fail, by a default stack that is larger than the address space.
class NoNewThreads {
 public:
  NoNewThreads() {
    ::pthread_getattr_default_np(&usual_);
    pthread_attr_t huge;
    ::pthread_attr_init(&huge);
    ::pthread_attr_setstacksize(&huge, std::size_t{1} << 60U);
    EXPECT_EQ(::pthread_setattr_default_np(&huge), 0);
    ::pthread_attr_destroy(&huge);
  }
  NoNewThreads(const NoNewThreads&) = delete;
  NoNewThreads& operator=(const NoNewThreads&) = delete;
  ~NoNewThreads() {
    ::pthread_setattr_default_np(&usual_);
    ::pthread_attr_destroy(&usual_);
  }

 private:
  pthread_attr_t usual_{};
};

// The future is ready when the pool has run a call.
std::future<void> submit_call(BlockingPool& pool) {
  const auto ran = std::make_shared<std::promise<void>>();
  std::future<void> future = ran->get_future();
  EXPECT_TRUE(pool.submit([ran] { ran->set_value(); }));
  return future;
}

// Counts the live threads that have called `note`. Unlike `thread_count`, it ignores those of earlier tests.
class LiveThreads {
 public:
  void note() const {
    thread_local std::shared_ptr<int> held;
    held = token_;
  }
  [[nodiscard]] std::size_t count() const { return static_cast<std::size_t>(token_.use_count()) - 1; }
  void wait_for_at_most(std::size_t most) const {
    while (count() > most) {
      std::this_thread::sleep_for(std::chrono::milliseconds{1});
    }
  }

 private:
  std::shared_ptr<int> token_ = std::make_shared<int>();
};

TEST(BlockingPool, NoThreadIsStartedBeforeTheFirstWork) {
  const WithThreads others;
  const std::size_t before = thread_count();
  {
    BlockingPool pool;
  }
  BlockingPool pool;
  EXPECT_EQ(thread_count(), before);
  std::promise<void> ran;
  pool.submit([&] { ran.set_value(); });
  ran.get_future().wait();
  EXPECT_EQ(thread_count(), before + 1);
  pool.close();
}

TEST(BlockingPool, BlockingCallsDoNotHoldUpEachOther) {
  BlockingPool pool(BlockingPool::kIdleTimeout, kSoon);
  std::future<void> queued;
  {
    const BlockedCalls blocked(pool, 64);
    queued = submit_call(pool);
    EXPECT_EQ(queued.wait_for(std::chrono::milliseconds{20}), std::future_status::timeout);
  }
  queued.wait();
}

TEST(BlockingPool, ABurstOfQuickCallsRunsOnFiveThreadsAtMost) {
  constexpr std::size_t kCalls = 200;
  const LiveThreads live;
  const auto all_done = std::make_shared<std::latch>(kCalls);
  BlockingPool pool(BlockingPool::kIdleTimeout, kNever);
  for (std::size_t i = 0; i < kCalls; ++i) {
    pool.submit([&live, all_done] {
      live.note();
      std::this_thread::sleep_for(std::chrono::microseconds{200});
      all_done->count_down();
    });
  }
  all_done->wait();
  EXPECT_LE(live.count(), BlockingPool::kMaxRecentCalls + 1);
}

TEST(BlockingPool, AFifthCallWaitsForOneOfFourRecentOnes) {
  BlockingPool pool(BlockingPool::kIdleTimeout, kNever);
  const BlockedCalls blocked(pool, 3);
  std::future<void> queued;
  {
    const BlockedCalls fourth(pool, 1);
    queued = submit_call(pool);
    EXPECT_EQ(queued.wait_for(std::chrono::milliseconds{20}), std::future_status::timeout);
  }
  queued.wait();
}

TEST(BlockingPool, QueuedCallsBeginWhenTheRunningOnesBecomeSlow) {
  constexpr std::size_t kCalls = 9;  // the last has to wait twice, and nothing is submitted meanwhile
  constexpr std::chrono::milliseconds kSlowAfter{20};
  BlockingPool pool(BlockingPool::kIdleTimeout, kSlowAfter);
  const auto all_running = std::make_shared<std::latch>(kCalls);
  const auto start = std::chrono::steady_clock::now();
  for (std::size_t i = 0; i < kCalls; ++i) {
    pool.submit([all_running] { all_running->arrive_and_wait(); });
  }
  all_running->wait();
  EXPECT_GE(std::chrono::steady_clock::now() - start, 2 * kSlowAfter);
}

TEST(BlockingPool, ClosingDiscardsACallThatWaitsForItsTurn) {
  BlockingPool pool(BlockingPool::kIdleTimeout, kNever);
  const BlockedCalls blocked(pool, BlockingPool::kMaxRecentCalls);
  std::future<void> queued = submit_call(pool);
  EXPECT_EQ(queued.wait_for(std::chrono::milliseconds{5}), std::future_status::timeout);
  pool.close();
  EXPECT_THROW(queued.get(), std::future_error);
}

TEST(BlockingPool, ThreadsBeyondFourEndWhenIdleAndStartAgainOnDemand) {
  constexpr std::size_t kCalls = 12;
  const LiveThreads live;
  BlockingPool pool(std::chrono::milliseconds{5}, kSoon);
  for (int round = 0; round < 2; ++round) {
    const auto all_running = std::make_shared<std::latch>(kCalls + 1);
    for (std::size_t i = 0; i < kCalls; ++i) {
      pool.submit([&live, all_running] {
        live.note();
        all_running->arrive_and_wait();
      });
    }
    all_running->arrive_and_wait();
    live.wait_for_at_most(4);
    std::this_thread::sleep_for(std::chrono::milliseconds{30});  // several idle timeouts
    EXPECT_EQ(live.count(), 4U);
  }
}

TEST(BlockingPool, WorkThatArrivesAsAThreadEndsIsRun) {
  BlockingPool pool(std::chrono::milliseconds{1}, kSoon);
  const BlockedCalls blocked(pool, BlockingPool::kKeptThreads);
  for (int i = 0; i < 200; ++i) {
    submit_call(pool).wait();
    std::this_thread::sleep_for(std::chrono::microseconds{900 + i});
  }
}

TEST(BlockingPool, WithoutANewThreadWorkWaitsForTheExistingOnes) {
  BlockingPool pool;
  {
    const NoNewThreads failing;
    EXPECT_FALSE(pool.submit([] {}));
  }
  std::future<void> queued;
  {
    const BlockedCalls blocked(pool, 1);
    const NoNewThreads failing;
    queued = submit_call(pool);
  }
  queued.wait();
}

TEST(BlockingPool, ClosingDoesNotWaitForARunningCallBesideIdleThreads) {
  BlockingPool pool(BlockingPool::kIdleTimeout, kSoon);
  const BlockedCalls blocked(pool, 1);
  {
    const BlockedCalls soon_idle(pool, 8);
  }
  pool.close();
  EXPECT_FALSE(pool.submit([] {}));
}

TEST(BlockingPool, AThreadIsUsedAgain) {
  const WithThreads others;
  BlockingPool pool;
  const std::size_t before = thread_count();
  for (int i = 0; i < 20; ++i) {
    std::promise<void> ran;
    pool.submit([&] { ran.set_value(); });
    ran.get_future().wait();
    std::this_thread::sleep_for(std::chrono::milliseconds{2});  // for it to say that it is free
  }
  EXPECT_LE(thread_count(), before + 2);
}

TEST(BlockingPool, ClosedItTakesNothing) {
  BlockingPool pool;
  pool.submit([] {});
  pool.close();
  pool.close();
  EXPECT_FALSE(pool.submit([] {}));
}

TEST(BlockingPool, WhatHasNotBegunIsDestroyedWithoutHavingRun) {
  auto held = std::make_shared<int>(0);
  auto gate = std::make_shared<std::promise<void>>();
  auto opened = std::make_shared<std::shared_future<void>>(gate->get_future().share());
  {
    BlockingPool pool(BlockingPool::kIdleTimeout, kSoon);
    for (std::size_t i = 0; i < BlockingPool::kMaxThreads; ++i) {
      std::promise<void> begun;
      pool.submit([&begun, opened] {
        begun.set_value();
        opened->wait();
      });
      begun.get_future().wait();
    }
    pool.submit([held] { ++*held; });
    pool.close();
  }
  gate->set_value();
  while (held.use_count() > 1) {
    std::this_thread::yield();
  }
  EXPECT_EQ(*held, 0);
}

TEST(BlockingPool, SignalsDoNotReachIt) {
  BlockingPool pool;
  std::promise<bool> blocked;
  pool.submit([&] {
    sigset_t mask;
    pthread_sigmask(SIG_SETMASK, nullptr, &mask);
    blocked.set_value(sigismember(&mask, SIGINT) == 1);
  });
  EXPECT_TRUE(blocked.get_future().get());
}

TEST(BlockingPool, TheSharedOneIsMadeAnewAfterItWasClosed) {
  const auto first = BlockingPool::shared();
  EXPECT_EQ(BlockingPool::shared(), first);
  BlockingPool::close_shared();
  EXPECT_FALSE(first->submit([] {}));
  const auto second = BlockingPool::shared();
  EXPECT_NE(second, first);
  EXPECT_TRUE(second->submit([] {}));
  BlockingPool::close_shared();
  BlockingPool::close_shared();
}

TEST(BlockingPool, AChildMakesItsOwn) {
  auto ours = BlockingPool::shared();
  std::promise<void> running;
  ours->submit([&] { running.set_value(); });
  running.get_future().wait();
  const pid_t child = ::fork();
  if (child == 0) {
    const bool refused = !ours->submit([] {}) && BlockingPool::shared() != ours;
    std::promise<void> ran;
    const bool taken = BlockingPool::shared()->submit([&] { ran.set_value(); });
    ran.get_future().wait();
    ours->close();
    BlockingPool::close_shared();
    ours.reset();
    ::_exit(refused && taken ? 0 : 1);
  }
  int status = -1;
  ASSERT_EQ(::waitpid(child, &status, 0), child);
  EXPECT_EQ(status, 0);
  EXPECT_TRUE(ours->submit([] {}));
  BlockingPool::close_shared();
}

}  // namespace
}  // namespace peercore::net::testing
