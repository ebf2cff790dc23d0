#include "peercore/net/loop_driver.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <poll.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <functional>
#include <thread>
#include <utility>
#include <vector>

#include "net/failing_calls.hpp"
#include "peercore/base/platform/system.hpp"

namespace peercore::net::testing {
namespace {

using ::testing::ElementsAre;

class TimerRecorder final : public TimerHeap::Handler {
 public:
  std::vector<std::uint64_t> tags;
  std::function<void()> then = [] {};

  void on_timer(Timer /*timer*/, std::uint64_t tag) override {
    tags.push_back(tag);
    then();
  }
};

class LoopDriverTest : public ::testing::Test {
 protected:
  SystemClock clock_;
  FailingCalls calls_;
  std::unique_ptr<LoopDriver> loop_ = std::move(LoopDriver::create(clock_, calls_)).value();
  TimerRecorder recorder_;

  bool readable(int milliseconds) const {
    pollfd one{loop_->fd(), POLLIN, 0};
    return ::poll(&one, 1, milliseconds) == 1;
  }
  // In the POSIX build the descriptor stays readable until a turn has found nothing.
  bool sleeps() { return (!platform::is_posix_build() || loop_->turn() == 0) && !readable(0); }
};

TEST_F(LoopDriverTest, WithNothingToDoThereIsNoWakeUp) {
  EXPECT_FALSE(readable(0));
  EXPECT_EQ(loop_->turn(), 0U);
}

TEST_F(LoopDriverTest, ATimerWakesTheLoopAndNeverFiresEarly) {
  const Seconds when = loop_->now() + Seconds{0.005};
  loop_->schedule(when, recorder_, 1);
  while (recorder_.tags.empty()) {
    ASSERT_TRUE(readable(30'000));
    loop_->turn();
    EXPECT_EQ(recorder_.tags.empty(), loop_->now() < when);
  }
  EXPECT_TRUE(sleeps());
}

TEST_F(LoopDriverTest, AnEarlierTimerMovesTheAlarmForward) {
  loop_->schedule(loop_->now() + Seconds{1000}, recorder_, 2);
  EXPECT_FALSE(readable(0));
  loop_->schedule(loop_->now(), recorder_, 1);
  EXPECT_TRUE(readable(30'000));
  loop_->turn();
  EXPECT_THAT(recorder_.tags, ElementsAre(1));
  EXPECT_TRUE(sleeps());
}

TEST_F(LoopDriverTest, ATimerThatATimerSetsWakesTheLoopToo) {
  recorder_.then = [&] {
    if (recorder_.tags.size() == 1) {
      loop_->schedule(Seconds{0}, recorder_, 2);
    }
  };
  loop_->schedule(Seconds{0}, recorder_, 1);
  loop_->turn();
  EXPECT_THAT(recorder_.tags, ElementsAre(1));
  EXPECT_TRUE(readable(30'000));
  loop_->turn();
  EXPECT_THAT(recorder_.tags, ElementsAre(1, 2));
}

TEST_F(LoopDriverTest, WhatATurnLeavesKeepsTheLoopAwake) {
  for (std::uint64_t i = 0; i < 5; ++i) {
    loop_->schedule(Seconds{0}, recorder_, i);
  }
  loop_->turn(2);
  EXPECT_EQ(recorder_.tags.size(), 2U);
  EXPECT_TRUE(readable(30'000));
  loop_->turn(2);
  loop_->turn(2);
  EXPECT_THAT(recorder_.tags, ElementsAre(0, 1, 2, 3, 4));
}

TEST_F(LoopDriverTest, WhatHasComeIsSeenBeforeTimersThatWouldEndTheWaitForIt) {
  struct Reader final : Poller::Handler {
    void on_ready(std::uint32_t /*events*/) override { ++times; }
    int times = 0;
  };
  constexpr std::size_t kSockets = 20;
  std::vector<platform::Wakeup> sockets;
  std::vector<Reader> readers(kSockets);
  for (Reader& reader : readers) {
    sockets.emplace_back(platform::Wakeup::create()).signal();  // readable for good, as nobody reads
    ASSERT_TRUE(loop_->poller().add(sockets.back().fd(), kReadable, reader));
  }
  int seen = 0;
  recorder_.then = [&] {
    seen = static_cast<int>(std::count_if(readers.begin(), readers.end(), [](const Reader& one) { return one.times; }));
  };
  loop_->schedule(Seconds{0}, recorder_, 1);
  for (std::size_t turns = 0; recorder_.tags.empty(); ++turns) {
    ASSERT_LT(turns, kSockets) << "sockets that are never quiet must not keep timers from running";
    loop_->turn(4);
  }
  EXPECT_EQ(seen, 20);
  for (std::size_t i = 0; i < kSockets; ++i) {
    loop_->poller().remove(sockets[i].fd(), readers[i]);
  }
}

TEST_F(LoopDriverTest, TimeoutsThatAreSetAndCancelledCostNoSystemCall) {
  loop_->schedule(loop_->now() + Seconds{10}, recorder_, 0);
  const std::size_t before = calls_.made;
  for (int i = 0; i < 1000; ++i) {
    EXPECT_TRUE(loop_->cancel(loop_->schedule(loop_->now() + Seconds{30}, recorder_, 1)));
  }
  EXPECT_EQ(calls_.made, before);
}

TEST_F(LoopDriverTest, ACancelledTimerCausesOneWakeUpAtMost) {
  loop_->cancel(loop_->schedule(Seconds{0}, recorder_, 0));
  EXPECT_TRUE(readable(30'000));
  loop_->turn();
  EXPECT_TRUE(sleeps());
  EXPECT_TRUE(recorder_.tags.empty());
}

TEST_F(LoopDriverTest, OtherThreadsReachIt) {
  bool ran = false;
  std::thread other([&, inbox = loop_->inbox()] { EXPECT_TRUE(inbox->post([&] { ran = true; })); });
  ASSERT_TRUE(readable(30'000));
  loop_->turn();
  other.join();
  EXPECT_TRUE(ran);
  const auto inbox = loop_->inbox();
  loop_.reset();
  EXPECT_FALSE(inbox->post([] {}));
}

TEST_F(LoopDriverTest, AChildDoesNotTouchTheParentsTimer) {
  loop_->schedule(Seconds{0}, recorder_, 1);
  const pid_t child = ::fork();
  if (child == 0) {
    const std::size_t before = calls_.made;
    loop_->schedule(Seconds{0}, recorder_, 2);
    ::_exit(loop_->turn() == 0 && recorder_.tags.empty() && calls_.made == before ? 0 : 1);
  }
  int status = -1;
  ASSERT_EQ(::waitpid(child, &status, 0), child);
  EXPECT_EQ(status, 0);
  loop_->turn();
  EXPECT_THAT(recorder_.tags, ElementsAre(1));
}

TEST(LoopDriver, FailuresOfTheSystemAreReported) {
  const SystemClock clock;
  FailingCalls calls;
  calls.fail_with = EMFILE;
  std::size_t failures = 0;
  while (true) {
    calls.made = 0;
    calls.fail_at = failures;
    const auto loop = LoopDriver::create(clock, calls);
    if (loop) {
      break;
    }
    EXPECT_EQ(loop.error().code, Errc::connect_failed);
    ++failures;
  }
  EXPECT_EQ(failures, 3U);  // the set, the inbox's descriptor, and adding that
}

TEST(LoopDriver, ATimerThatCouldNotBeSetIsSetByTheNextTurn) {
  const SystemClock clock;
  FailingCalls calls;
  const auto loop = std::move(LoopDriver::create(clock, calls)).value();
  TimerRecorder recorder;
  calls.fail_at = calls.made;
  loop->schedule(loop->now() + Seconds{1000}, recorder);
  const std::size_t before = calls.made;
  loop->turn();
  EXPECT_EQ(calls.made, before + 2);  // a look at the set, and the timer
}

}  // namespace
}  // namespace peercore::net::testing
