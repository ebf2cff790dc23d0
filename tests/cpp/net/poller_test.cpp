#include "peercore/net/poller.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include <functional>
#include <utility>

#include "base/platform/readable.hpp"
#include "net/failing_calls.hpp"
#include "net/socket_pair.hpp"

namespace peercore::net::testing {
namespace {

class EventRecorder final : public Poller::Handler {
 public:
  std::function<void(std::uint32_t)> then = [](std::uint32_t) {};
  int calls = 0;
  std::uint32_t last = 0;

  void on_ready(std::uint32_t events) override {
    ++calls;
    last = events;
    then(events);
  }
};

std::unique_ptr<Poller> make_poller() { return std::move(Poller::create()).value(); }

using peercore::testing::becomes_readable;
using peercore::testing::is_readable;

TEST(Poller, ItsDescriptorIsReadableWhileAHandlerHasSomething) {
  const auto poller = make_poller();
  const SocketPair pair;
  EventRecorder handler;
  ASSERT_TRUE(poller->add(pair.ours.get(), kReadable, handler));
  EXPECT_FALSE(is_readable(poller->fd()));
  EXPECT_EQ(poller->dispatch(10), 0U);
  pair.send("x");
  EXPECT_TRUE(becomes_readable(poller->fd()));
  EXPECT_EQ(poller->dispatch(10), 1U);
  EXPECT_EQ(handler.last, kReadable);
  EXPECT_EQ(poller->dispatch(10), 1U);  // level-triggered
  poller->remove(pair.ours.get(), handler);
  EXPECT_EQ(poller->dispatch(10), 0U);
  EXPECT_FALSE(is_readable(poller->fd()));
  EXPECT_EQ(poller->size(), 0U);
}

TEST(Poller, ModifyChangesWhatIsWaitedFor) {
  const auto poller = make_poller();
  const SocketPair pair;
  EventRecorder handler;
  ASSERT_TRUE(poller->add(pair.ours.get(), 0, handler));
  pair.send("x");
  EXPECT_EQ(poller->dispatch(10), 0U);
  ASSERT_TRUE(poller->modify(pair.ours.get(), kReadable | kWritable, handler));
  poller->dispatch(10);
  EXPECT_EQ(handler.last, kReadable | kWritable);
}

TEST(Poller, AHangUpIsReportedWhateverIsWaitedFor) {
  const auto poller = make_poller();
  SocketPair pair;
  EventRecorder handler;
  ASSERT_TRUE(poller->add(pair.ours.get(), 0, handler));
  pair.theirs.reset();
  EXPECT_EQ(poller->dispatch(10), 1U);
  EXPECT_NE(handler.last & kHangUp, 0U);
}

TEST(Poller, ATurnIsBounded) {
  const auto poller = make_poller();
  const std::vector<SocketPair> pairs(5);
  EventRecorder handler;
  for (const SocketPair& pair : pairs) {
    ASSERT_TRUE(poller->add(pair.ours.get(), kReadable, handler));
    pair.send("x");
  }
  EXPECT_EQ(poller->dispatch(2), 2U);
  EXPECT_EQ(handler.calls, 2);
  EXPECT_TRUE(becomes_readable(poller->fd()));
  EXPECT_EQ(poller->dispatch(0), 0U);
}

TEST(Poller, RemovedDuringDispatchMeansNoCall) {
  const auto poller = make_poller();
  const SocketPair a;
  const SocketPair b;
  EventRecorder first;
  EventRecorder second;
  const auto remove_both = [&](std::uint32_t) {
    poller->remove(a.ours.get(), first);
    poller->remove(b.ours.get(), second);
  };
  first.then = remove_both;
  second.then = remove_both;
  ASSERT_TRUE(poller->add(a.ours.get(), kReadable, first));
  ASSERT_TRUE(poller->add(b.ours.get(), kReadable, second));
  a.send("x");
  b.send("x");
  EXPECT_EQ(poller->dispatch(10), 2U);
  EXPECT_EQ(first.calls + second.calls, 1);
}

TEST(Poller, AnOldEventIsNotGivenToTheNextOwnerOfTheDescriptor) {
  const auto poller = make_poller();
  const SocketPair a;
  const SocketPair b;
  EventRecorder first;
  EventRecorder second;
  EventRecorder heir;
  const auto replace_other = [&](const SocketPair& other, EventRecorder& owner) {
    poller->remove(a.ours.get(), first);
    poller->remove(b.ours.get(), second);
    EXPECT_EQ(owner.calls, 0);
    EXPECT_TRUE(poller->add(other.ours.get(), kReadable, heir));
  };
  first.then = [&](std::uint32_t) { replace_other(b, second); };
  second.then = [&](std::uint32_t) { replace_other(a, first); };
  ASSERT_TRUE(poller->add(a.ours.get(), kReadable, first));
  ASSERT_TRUE(poller->add(b.ours.get(), kReadable, second));
  a.send("x");
  b.send("x");
  poller->dispatch(10);
  EXPECT_EQ(first.calls + second.calls, 1);
  EXPECT_EQ(heir.calls, 0);
  poller->dispatch(10);
  EXPECT_EQ(heir.calls, 1);
}

TEST(Poller, AHandlerMayAddOthersDuringDispatch) {
  const auto poller = make_poller();
  const SocketPair first_pair;
  const std::vector<SocketPair> more(300);
  EventRecorder added;
  EventRecorder first;
  first.then = [&](std::uint32_t) {
    poller->remove(first_pair.ours.get(), first);
    for (const SocketPair& pair : more) {
      EXPECT_TRUE(poller->add(pair.ours.get(), kReadable, added));
    }
  };
  ASSERT_TRUE(poller->add(first_pair.ours.get(), kReadable, first));
  first_pair.send("x");
  EXPECT_EQ(poller->dispatch(10), 1U);
  EXPECT_EQ(poller->size(), 300U);
}

TEST(Poller, MistakesAreErrors) {
  const auto poller = make_poller();
  const SocketPair pair;
  EventRecorder handler;
  EventRecorder other;
  EXPECT_EQ(poller->add(-1, kReadable, handler).error().code, Errc::invalid_argument);
  EXPECT_EQ(poller->modify(pair.ours.get(), kReadable, handler).error().code, Errc::invalid_argument);
  ASSERT_TRUE(poller->add(pair.ours.get(), kReadable, handler));
  EXPECT_EQ(poller->add(pair.ours.get(), kReadable, other).error().code, Errc::invalid_argument);
  poller->remove(pair.ours.get(), other);
  EXPECT_EQ(poller->size(), 1U);
}

TEST(Poller, FailuresOfTheSystemAreReportedAndLeaveNothingBehind) {
  FailingCalls calls;
  calls.fail_with = EMFILE;
  calls.fail_at = 0;
  EXPECT_EQ(Poller::create(calls).error().detail, "no poller: Too many open files");
  const auto poller = std::move(Poller::create(calls)).value();
  const SocketPair pair;
  EventRecorder handler;
  calls.fail_at = calls.made;
  EXPECT_EQ(poller->add(pair.ours.get(), kReadable, handler).error().code, Errc::connect_failed);
  EXPECT_EQ(poller->size(), 0U);
  ASSERT_TRUE(poller->add(pair.ours.get(), 0, handler));
  calls.fail_at = calls.made;
  EXPECT_FALSE(poller->modify(pair.ours.get(), kReadable, handler));
  ASSERT_TRUE(poller->modify(pair.ours.get(), kReadable, handler));
  pair.send("x");
  calls.fail_at = calls.made;
  EXPECT_EQ(poller->dispatch(10), 0U);
  EXPECT_EQ(poller->dispatch(10), 1U);
}

TEST(Poller, AChildLeavesTheParentsSetAlone) {
  const auto poller = make_poller();
  const SocketPair pair;
  EventRecorder handler;
  ASSERT_TRUE(poller->add(pair.ours.get(), kReadable, handler));
  pair.send("x");
  const pid_t child = ::fork();
  if (child == 0) {
    const SocketPair fresh;
    const bool as_told = poller->dispatch(10) == 0 && !poller->modify(pair.ours.get(), 0, handler) &&
                         poller->add(fresh.ours.get(), kReadable, handler).error().code == Errc::forked;
    poller->remove(pair.ours.get(), handler);
    const auto own = make_poller();
    const bool own_works = own->add(fresh.ours.get(), kReadable, handler).ok();
    ::_exit(as_told && own_works ? 0 : 1);
  }
  int status = -1;
  ASSERT_EQ(::waitpid(child, &status, 0), child);
  EXPECT_EQ(status, 0);
  EXPECT_EQ(poller->dispatch(10), 1U);
  EXPECT_EQ(handler.calls, 1);
}

}  // namespace
}  // namespace peercore::net::testing
