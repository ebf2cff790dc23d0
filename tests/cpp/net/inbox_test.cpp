#include "peercore/net/inbox.hpp"

#include <gtest/gtest.h>
#include <poll.h>
#include <sys/wait.h>
#include <unistd.h>

#include <memory>
#include <thread>
#include <utility>
#include <vector>

#include "base/platform/readable.hpp"
#include "net/failing_calls.hpp"

namespace peercore::net::testing {
namespace {

class InboxTest : public ::testing::Test {
 protected:
  std::unique_ptr<Poller> poller_ = std::move(Poller::create()).value();
  std::shared_ptr<Inbox> inbox_ = std::move(Inbox::create(*poller_)).value();

  ~InboxTest() override { inbox_->close(); }
  bool waiting() const { return peercore::testing::becomes_readable(poller_->fd()); }
  bool idle() {
    return poller_->dispatch(10) == 0 && !peercore::testing::is_readable(poller_->fd()) && inbox_->is_empty();
  }
};

TEST_F(InboxTest, ItemsRunInOrderInTheLoopsTurn) {
  std::vector<int> ran;
  EXPECT_TRUE(idle());
  for (int i = 0; i < 3; ++i) {
    EXPECT_TRUE(inbox_->post([&ran, i] { ran.push_back(i); }));
  }
  EXPECT_TRUE(ran.empty());
  EXPECT_FALSE(inbox_->is_empty());
  EXPECT_TRUE(waiting());
  EXPECT_EQ(poller_->dispatch(10), 1U);
  EXPECT_EQ(ran, (std::vector{0, 1, 2}));
  EXPECT_TRUE(idle());
}

TEST_F(InboxTest, WhatAnItemPostsRunsInTheNextTurn) {
  int ran = 0;
  for (int i = 0; i < 2; ++i) {
    inbox_->post([&] {
      ++ran;
      inbox_->post([&] { ++ran; });
    });
  }
  poller_->dispatch(10);
  EXPECT_EQ(ran, 2);
  EXPECT_TRUE(waiting());
  poller_->dispatch(10);
  EXPECT_EQ(ran, 4);
  EXPECT_TRUE(idle());
}

TEST_F(InboxTest, ATurnIsBounded) {
  std::size_t ran = 0;
  for (std::size_t i = 0; i < Inbox::kMaxItems + 1; ++i) {
    inbox_->post([&] { ++ran; });
  }
  poller_->dispatch(10);
  EXPECT_EQ(ran, Inbox::kMaxItems);
  EXPECT_TRUE(waiting());
  poller_->dispatch(10);
  EXPECT_EQ(ran, Inbox::kMaxItems + 1);
}

TEST_F(InboxTest, ClosedItTakesAndRunsNothing) {
  auto held = std::make_shared<int>(0);
  inbox_->post([held] { ++*held; });
  inbox_->close();
  EXPECT_EQ(held.use_count(), 1);
  EXPECT_FALSE(inbox_->post([held] { ++*held; }));
  poller_->dispatch(10);
  EXPECT_EQ(*held, 0);
  EXPECT_EQ(poller_->size(), 0U);
}

TEST_F(InboxTest, AnItemMayCloseIt) {
  int ran = 0;
  inbox_->post([&] {
    ++ran;
    inbox_->close();
  });
  inbox_->post([&] { ++ran; });
  poller_->dispatch(10);
  EXPECT_EQ(ran, 1);
}

TEST_F(InboxTest, AnyThreadMayPost) {
  constexpr int kThreads = 4;
  constexpr int kEach = 5000;
  std::vector<int> next(kThreads, 0);
  int ran = 0;
  std::vector<std::thread> threads;
  for (int t = 0; t < kThreads; ++t) {
    threads.emplace_back([&, t] {
      for (int i = 0; i < kEach; ++i) {
        EXPECT_TRUE(inbox_->post([&, t, i] {
          EXPECT_EQ(next[static_cast<std::size_t>(t)]++, i);
          ++ran;
        }));
      }
    });
  }
  while (ran < kThreads * kEach) {
    pollfd one{poller_->fd(), POLLIN, 0};
    ASSERT_EQ(::poll(&one, 1, 30'000), 1) << "a signal was lost";
    poller_->dispatch(10);
  }
  for (std::thread& thread : threads) {
    thread.join();
  }
}

TEST_F(InboxTest, ThreadsMayPostWhileItCloses) {
  std::thread poster([inbox = inbox_] {
    while (inbox->post([] {})) {
    }
  });
  poller_->dispatch(10);
  inbox_->close();
  poster.join();
}

TEST_F(InboxTest, AChildsPostReachesNobody) {
  const pid_t child = ::fork();
  if (child == 0) {
    ::_exit(inbox_->post([] {}) ? 1 : 0);
  }
  int status = -1;
  ASSERT_EQ(::waitpid(child, &status, 0), child);
  EXPECT_EQ(status, 0);
  EXPECT_TRUE(idle());
}

TEST(Inbox, FailuresOfTheSystemAreReported) {
  FailingCalls calls;
  const auto poller = std::move(Poller::create(calls)).value();
  calls.fail_with = EMFILE;
  for (int i = 0; i < 2; ++i) {
    calls.fail_at = calls.made + static_cast<std::size_t>(i);
    EXPECT_EQ(Inbox::create(*poller, calls).error().code, Errc::connect_failed);
  }
  EXPECT_EQ(poller->size(), 0U);
}

}  // namespace
}  // namespace peercore::net::testing
