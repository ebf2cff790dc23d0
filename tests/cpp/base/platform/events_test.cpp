#include "peercore/base/platform/events.hpp"

#include <fcntl.h>
#include <gtest/gtest.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include <array>
#include <atomic>
#include <cerrno>
#include <chrono>
#include <set>
#include <thread>
#include <vector>

#include "base/platform/readable.hpp"

namespace peercore::platform {
namespace {

using peercore::testing::becomes_readable;
using peercore::testing::is_readable;
using Tags = std::multiset<std::uint64_t>;

class EventSetTest : public ::testing::Test {
 protected:
  // The POSIX build treats a small set differently, which the tests of `net` cover.
  void SetUp() override {
    for (int i = 0; i < 20; ++i) {
      ASSERT_TRUE(set_->add(idle_.emplace_back(Wakeup::create()).fd(), kReadable, 100));
    }
  }

  Tags fetch(std::size_t max = EventSet::kMaxEvents) {
    std::vector<EventSet::Event> events(max);
    events.resize(set_->fetch(events));
    Tags tags;
    for (const EventSet::Event& event : events) {
      tags.insert(event.tag);
    }
    return tags;
  }

  // Lets a helper thread begin to wait. A test passes without that too, but then shows less.
  static void let_it_wait() { std::this_thread::sleep_for(std::chrono::milliseconds(2)); }

  SystemClock clock_;
  std::vector<Wakeup> idle_;
  std::unique_ptr<EventSet> set_ = EventSet::create();
  Wakeup wakeup_ = Wakeup::create();
};

TEST_F(EventSetTest, DescriptorsAreClosedOnExec) {
  for (const int fd : {set_->fd(), wakeup_.fd()}) {
    EXPECT_NE(::fcntl(fd, F_GETFD) & FD_CLOEXEC, 0);
  }
}

TEST_F(EventSetTest, OneClearConsumesAnyNumberOfSignals) {
  wakeup_.clear();
  for (int i = 0; i < 100'000; ++i) {  // more than a pipe holds
    wakeup_.signal();
  }
  EXPECT_TRUE(is_readable(wakeup_.fd()));
  wakeup_.clear();
  EXPECT_FALSE(is_readable(wakeup_.fd()));
}

TEST_F(EventSetTest, ChangesTakeEffectWhileItWaits) {
  wakeup_.signal();
  let_it_wait();
  ASSERT_TRUE(set_->add(wakeup_.fd(), kReadable, 1));
  ASSERT_TRUE(becomes_readable(set_->fd()));
  EXPECT_EQ(fetch(), Tags{1});
  ASSERT_TRUE(set_->modify(wakeup_.fd(), 0, 1));
  EXPECT_EQ(fetch(), Tags{});
  let_it_wait();
  EXPECT_FALSE(is_readable(set_->fd()));
  ASSERT_TRUE(set_->modify(wakeup_.fd(), kReadable, 2));
  ASSERT_TRUE(becomes_readable(set_->fd()));
  EXPECT_EQ(fetch(), Tags{2});
}

TEST_F(EventSetTest, ASocketThatWasRemovedClosesAtOnce) {
  for (int i = 0; i < 20; ++i) {
    std::array<int, 2> ends{};
    ASSERT_EQ(::socketpair(AF_UNIX, SOCK_STREAM, 0, ends.data()), 0);
    FileDescriptor ours(ends[0]);
    const FileDescriptor theirs(ends[1]);
    ASSERT_TRUE(set_->add(ours.get(), kReadable, 1));
    let_it_wait();
    set_->remove(ours.get());
    ours.reset();
    ASSERT_TRUE(is_readable(theirs.get()));
  }
}

TEST_F(EventSetTest, TheAlarmIsReportedOnceAndNeverEarly) {
  ASSERT_TRUE(set_->set_alarm(clock_.monotonic() + Seconds{1e15}));
  let_it_wait();
  EXPECT_FALSE(is_readable(set_->fd()));
  const Seconds when = clock_.monotonic() + Seconds{0.0025};
  ASSERT_TRUE(set_->set_alarm(when));
  ASSERT_TRUE(becomes_readable(set_->fd()));
  EXPECT_GE(clock_.monotonic(), when);
  EXPECT_EQ(fetch(), Tags{EventSet::kAlarm});
  EXPECT_EQ(fetch(), Tags{});
  EXPECT_FALSE(is_readable(set_->fd()));
}

TEST_F(EventSetTest, AnOverdueAlarmComesWithAllThatIsReady) {
  ASSERT_TRUE(set_->add(wakeup_.fd(), kReadable, 1));
  for (int i = 0; i < 100; ++i) {  // as after a stop of the process, a helper thread has had no time to notice
    ASSERT_EQ(fetch(), Tags{});
    ASSERT_TRUE(set_->set_alarm(clock_.monotonic() - Seconds{1}));
    wakeup_.signal();
    ASSERT_EQ(fetch(), (Tags{1, EventSet::kAlarm}));
    wakeup_.clear();
  }
}

TEST_F(EventSetTest, ASmallSetReportsAnEventAtOnce) {
  set_ = EventSet::create();
  ASSERT_TRUE(set_->add(wakeup_.fd(), kReadable, 1));
  for (int i = 0; i < 100; ++i) {
    ASSERT_EQ(fetch(), Tags{});
    wakeup_.signal();
    ASSERT_EQ(fetch(), Tags{1});
    wakeup_.clear();
  }
}

TEST_F(EventSetTest, AnIdleSocketReportsAHangUpWhateverItWaitsFor) {
  for (const std::uint32_t wanted : {0U, kReadable}) {
    std::array<int, 2> ends{};
    ASSERT_EQ(::socketpair(AF_UNIX, SOCK_STREAM, 0, ends.data()), 0);
    const FileDescriptor ours(ends[0]);
    ASSERT_TRUE(set_->add(ours.get(), wanted, 1));
    ASSERT_EQ(fetch(), Tags{});
    ::close(ends[1]);
    ASSERT_TRUE(becomes_readable(set_->fd()));
    EXPECT_EQ(fetch(), Tags{1});
    set_->remove(ours.get());
  }
}

TEST_F(EventSetTest, AClosedDescriptorIsRefusedAndLeavesNothingBehind) {
  const int closed = Wakeup::create().fd();
  ASSERT_FALSE(set_->add(closed, kReadable, 1));
  EXPECT_EQ(errno, EBADF);
  const Wakeup heir = Wakeup::create();
  ASSERT_EQ(heir.fd(), closed);
  EXPECT_FALSE(set_->modify(closed, kReadable, 1));
  EXPECT_EQ(errno, ENOENT);
  heir.signal();
  ASSERT_TRUE(set_->add(heir.fd(), kReadable, 2));
  EXPECT_EQ(fetch(), Tags{2});
}

TEST_F(EventSetTest, RunningOutOfDescriptorsAtAnyStepIsAnError) {
  rlimit before{};
  ASSERT_EQ(::getrlimit(RLIMIT_NOFILE, &before), 0);
  const int first_free = Wakeup::create().fd();
  std::unique_ptr<EventSet> set;
  for (int spare = 0; set == nullptr && spare < 20; ++spare) {
    const rlimit low{static_cast<rlim_t>(first_free + spare), before.rlim_max};
    ASSERT_EQ(::setrlimit(RLIMIT_NOFILE, &low), 0);
    set = EventSet::create();
    const int cause = errno;
    ASSERT_EQ(::setrlimit(RLIMIT_NOFILE, &before), 0);
    if (set == nullptr) {
      EXPECT_EQ(cause, EMFILE);
      EXPECT_EQ(Wakeup::create().fd(), first_free);
    }
  }
  ASSERT_NE(set, nullptr);
  ASSERT_TRUE(set->set_alarm(clock_.monotonic() + Seconds{0.001}));
  EXPECT_TRUE(becomes_readable(set->fd()));
}

TEST_F(EventSetTest, SmallFetchesReachEverySource) {
  std::vector<Wakeup> busy;
  for (std::uint64_t tag = 0; tag < 5; ++tag) {
    busy.emplace_back(Wakeup::create()).signal();
    ASSERT_TRUE(set_->add(busy.back().fd(), kReadable, tag));
  }
  Tags seen;
  for (int i = 0; i < 5; ++i) {
    seen.merge(fetch(1));
  }
  EXPECT_EQ(seen, (Tags{0, 1, 2, 3, 4}));
}

TEST_F(EventSetTest, NoSignalOfAnotherThreadIsMissedWhileTheSetChanges) {
  constexpr int kRounds = 2000;
  const Wakeup quiet = Wakeup::create();
  ASSERT_TRUE(set_->add(wakeup_.fd(), kReadable, 1));
  std::atomic<int> received{0};
  std::thread sender([&] {
    for (int sent = 0; sent < kRounds; ++sent) {
      wakeup_.signal();
      received.wait(sent);
    }
  });
  while (received < kRounds && becomes_readable(set_->fd())) {
    if (fetch().contains(1)) {
      wakeup_.clear();
      ++received;
      received.notify_one();
    }
    EXPECT_TRUE(set_->add(quiet.fd(), kReadable, 2));
    EXPECT_TRUE(set_->set_alarm(clock_.monotonic() + Seconds{1000}));
    set_->remove(quiet.fd());
  }
  EXPECT_EQ(received.exchange(kRounds), kRounds);
  received.notify_one();
  sender.join();
}

TEST_F(EventSetTest, AChildMayDestroyItWithoutAffectingTheParent) {
  ASSERT_TRUE(set_->add(wakeup_.fd(), kReadable, 1));
  const pid_t child = ::fork();
  if (child == 0) {
    const int fd = set_->fd();
    set_.reset();
    ::_exit(::fcntl(fd, F_GETFD) == -1 ? 0 : 1);
  }
  int status = -1;
  ASSERT_EQ(::waitpid(child, &status, 0), child);
  EXPECT_EQ(status, 0);
  EXPECT_FALSE(is_readable(set_->fd()));
  wakeup_.signal();
  ASSERT_TRUE(becomes_readable(set_->fd()));
  EXPECT_EQ(fetch(), Tags{1});
}

}  // namespace
}  // namespace peercore::platform
