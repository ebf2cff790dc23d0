#include "peercore/net/blocking_pool.hpp"

#include <gtest/gtest.h>
#include <sys/wait.h>
#include <unistd.h>

#include <chrono>
#include <csignal>
#include <future>
#include <memory>
#include <thread>
#include <vector>

#if defined(__has_feature)
#if __has_feature(thread_sanitizer)
// A forked child of ours starts threads, which TSAN does not allow by itself.
extern "C" const char* __tsan_default_options() { return "die_after_fork=0"; }  // NOLINT
#endif
#endif

namespace peercore::net::testing {
namespace {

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

TEST(BlockingPool, NoThreadIsStartedBeforeTheFirstWork) {
  const WithThreads others;
  const std::size_t before = thread_count();
  { BlockingPool pool; }
  BlockingPool pool;
  EXPECT_EQ(thread_count(), before);
  std::promise<void> ran;
  pool.submit([&] { ran.set_value(); });
  ran.get_future().wait();
  EXPECT_EQ(thread_count(), before + 1);
  pool.close();
}

TEST(BlockingPool, BlockingCallsDoNotHoldUpEachOther) {
  BlockingPool pool;
  std::promise<void> gate;
  const std::shared_future<void> opened = gate.get_future().share();
  std::vector<std::promise<void>> begun(BlockingPool::kBlockingThreads);
  for (auto& promise : begun) {
    EXPECT_TRUE(pool.submit([&promise, opened] {
      promise.set_value();
      opened.wait();
    }));
  }
  for (auto& promise : begun) {
    promise.get_future().wait();
  }
  std::promise<void> queued;  // all threads are taken: it has its turn later
  pool.submit([&] { queued.set_value(); });
  gate.set_value();
  queued.get_future().wait();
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
    BlockingPool pool;
    for (std::size_t i = 0; i < BlockingPool::kBlockingThreads; ++i) {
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
