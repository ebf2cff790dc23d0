#include "peercore/net/io_thread.hpp"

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
    io.block([&] { there.set_value(); });
    there.get_future().wait();
  }
  IoThread io;
};

TEST(IoThread, NoThreadIsStartedBeforeTheFirstWork) {
  const WithThreads others;
  const std::size_t before = thread_count();
  { IoThread io; }
  IoThread io;
  EXPECT_EQ(thread_count(), before);
  std::promise<void> ran;
  io.block([&] { ran.set_value(); });
  ran.get_future().wait();
  EXPECT_EQ(thread_count(), before + 1);
  io.close();
}

TEST(IoThread, BlockingCallsDoNotHoldUpEachOther) {
  IoThread io;
  std::promise<void> gate;
  const std::shared_future<void> opened = gate.get_future().share();
  std::vector<std::promise<void>> begun(IoThread::kBlockingThreads);
  for (auto& promise : begun) {
    EXPECT_TRUE(io.block([&promise, opened] {
      promise.set_value();
      opened.wait();
    }));
  }
  for (auto& promise : begun) {
    promise.get_future().wait();
  }
  std::promise<void> queued;  // all threads are taken: it has its turn later
  io.block([&] { queued.set_value(); });
  gate.set_value();
  queued.get_future().wait();
}

TEST(IoThread, AThreadIsUsedAgain) {
  const WithThreads others;
  IoThread io;
  const std::size_t before = thread_count();
  for (int i = 0; i < 20; ++i) {
    std::promise<void> ran;
    io.block([&] { ran.set_value(); });
    ran.get_future().wait();
    std::this_thread::sleep_for(std::chrono::milliseconds{2});  // for it to say that it is free
  }
  EXPECT_LE(thread_count(), before + 2);
}

TEST(IoThread, ClosedItTakesNothing) {
  IoThread io;
  io.block([] {});
  io.close();
  io.close();
  EXPECT_FALSE(io.block([] {}));
}

TEST(IoThread, WhatHasNotBegunIsDestroyedWithoutHavingRun) {
  auto held = std::make_shared<int>(0);
  auto gate = std::make_shared<std::promise<void>>();
  auto opened = std::make_shared<std::shared_future<void>>(gate->get_future().share());
  {
    IoThread io;
    for (std::size_t i = 0; i < IoThread::kBlockingThreads; ++i) {
      std::promise<void> begun;
      io.block([&begun, opened] {
        begun.set_value();
        opened->wait();
      });
      begun.get_future().wait();
    }
    io.block([held] { ++*held; });
    io.close();
  }
  gate->set_value();
  while (held.use_count() > 1) {
    std::this_thread::yield();
  }
  EXPECT_EQ(*held, 0);
}

TEST(IoThread, SignalsDoNotReachIt) {
  IoThread io;
  std::promise<bool> blocked;
  io.block([&] {
    sigset_t mask;
    pthread_sigmask(SIG_SETMASK, nullptr, &mask);
    blocked.set_value(sigismember(&mask, SIGINT) == 1);
  });
  EXPECT_TRUE(blocked.get_future().get());
}

TEST(IoThread, TheSharedOneIsMadeAnewAfterItWasClosed) {
  const auto first = IoThread::shared();
  EXPECT_EQ(IoThread::shared(), first);
  IoThread::close_shared();
  EXPECT_FALSE(first->block([] {}));
  const auto second = IoThread::shared();
  EXPECT_NE(second, first);
  EXPECT_TRUE(second->block([] {}));
  IoThread::close_shared();
  IoThread::close_shared();
}

TEST(IoThread, AChildMakesItsOwn) {
  auto ours = IoThread::shared();
  std::promise<void> running;
  ours->block([&] { running.set_value(); });
  running.get_future().wait();
  const pid_t child = ::fork();
  if (child == 0) {
    const bool refused = !ours->block([] {}) && IoThread::shared() != ours;
    std::promise<void> ran;
    const bool taken = IoThread::shared()->block([&] { ran.set_value(); });
    ran.get_future().wait();
    ours->close();
    IoThread::close_shared();
    ours.reset();
    ::_exit(refused && taken ? 0 : 1);
  }
  int status = -1;
  ASSERT_EQ(::waitpid(child, &status, 0), child);
  EXPECT_EQ(status, 0);
  EXPECT_TRUE(ours->block([] {}));
  IoThread::close_shared();
}

}  // namespace
}  // namespace peercore::net::testing
