#include "peercore/net/local_stream.hpp"

#include <gtest/gtest.h>
#include <sys/eventfd.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include <array>
#include <memory>
#include <string>
#include <thread>
#include <utility>

#include "net/failing_calls.hpp"
#include "net/loop_runner.hpp"
#include "net/socket_pair.hpp"

namespace peercore::net::testing {
namespace {

using Kind = Stream::Io::Kind;
using Role = LocalStream::Role;

/// One end, and the loop that it lives on.
struct End final : Poller::Handler {
  FailingCalls calls;
  LoopRunner loop{calls};
  std::unique_ptr<LocalStream> stream;
  std::string got;
  bool ended = false;

  End(FileDescriptor socket, Role role) : stream(std::make_unique<LocalStream>(*loop.driver, std::move(socket), role)) {
    EXPECT_TRUE(loop.driver->poller().add(stream->fd(), kReadable, *this));
  }
  ~End() { close(); }
  End(const End&) = delete;
  End& operator=(const End&) = delete;

  void close() {
    if (stream != nullptr) {
      loop.driver->poller().remove(stream->fd(), *this);
      stream.reset();
    }
  }
  Stream::Io read(std::size_t most = 100'000) {
    std::string buffer(most, '\0');
    const Stream::Io io = stream->read(buffer.data(), buffer.size());
    got += buffer.substr(0, io.kind == Kind::done ? io.bytes : 0);
    return io;
  }
  void on_ready(std::uint32_t /*events*/) override {
    Stream::Io io = read();
    while (io.kind == Kind::done) {
      io = read();
    }
    ended = io.kind != Kind::would_block;
    if (ended) {
      loop.driver->poller().remove(stream->fd(), *this);
    }
  }
};

/// While it lives, the process can open so many descriptors more.
class DescriptorsLeft {
 public:
  explicit DescriptorsLeft(rlim_t count) {
    EXPECT_EQ(::getrlimit(RLIMIT_NOFILE, &before_), 0);
    const FileDescriptor next(::dup(STDERR_FILENO));
    const rlimit now{static_cast<rlim_t>(next.get()) + count, before_.rlim_max};
    EXPECT_EQ(::setrlimit(RLIMIT_NOFILE, &now), 0);
  }
  DescriptorsLeft(const DescriptorsLeft&) = delete;
  DescriptorsLeft& operator=(const DescriptorsLeft&) = delete;
  ~DescriptorsLeft() { EXPECT_EQ(::setrlimit(RLIMIT_NOFILE, &before_), 0); }

 private:
  rlimit before_{};
};

class LocalStreamTest : public ::testing::Test {
 protected:
  SocketPair pair_;
  End caller_{std::move(pair_.ours), Role::connected};
  End called_{std::move(pair_.theirs), Role::accepted};

  /// A message there and its answer, on one thread.
  void exchange(const std::string& question, const std::string& answer) {
    caller_.got.clear();
    called_.got.clear();
    EXPECT_EQ(caller_.stream->write(question).bytes, question.size());
    called_.loop.run_until([&] { return called_.got == question; });
    EXPECT_EQ(called_.stream->write(answer).bytes, answer.size());
    caller_.loop.run_until([&] { return caller_.got == answer; });
  }
  void make_busy() {
    for (int i = 0; i < LocalStream::kBusyWrites + 2; ++i) {
      exchange("question " + std::to_string(i), "answer " + std::to_string(i));
    }
  }
};

TEST_F(LocalStreamTest, AFewMessagesGoOverTheSocket) {
  for (int i = 0; i < LocalStream::kBusyWrites - 1; ++i) {
    exchange("question", "answer");
  }
  EXPECT_FALSE(caller_.stream->writes_memory());
  EXPECT_FALSE(called_.stream->writes_memory());
}

TEST_F(LocalStreamTest, ManyGoThroughMemoryWithoutTheSocket) {
  make_busy();
  EXPECT_TRUE(caller_.stream->writes_memory());
  EXPECT_TRUE(called_.stream->writes_memory());
  caller_.calls.sends = called_.calls.sends = 0;
  make_busy();
  EXPECT_EQ(caller_.calls.sends + called_.calls.sends, 0U);
}

TEST_F(LocalStreamTest, WhatIsPutIntoItsRoomWakesTheOtherSide) {
  EXPECT_TRUE(caller_.stream->room().empty()) << "a socket has none";
  make_busy();
  called_.got.clear();
  ASSERT_EQ(caller_.stream->write("one ").bytes, 4U);
  ASSERT_EQ(caller_.stream->room().size(), SharedChannel::kCapacity - 4);
  called_.loop.run_until([&] { return called_.got == "one "; });
  caller_.stream->commit(std::string("two").copy(caller_.stream->room().data(), 3));
  called_.loop.run_until([&] { return called_.got == "one two"; });
}

TEST_F(LocalStreamTest, AnOfferThatFindsTheSocketFullIsMadeAgain) {
  const std::string much(1'000'000, 'x');
  std::size_t written = 0;
  for (int i = 0; i < LocalStream::kBusyWrites; ++i) {
    written += caller_.stream->write(much).bytes;
  }
  called_.loop.run_until([&] { return called_.got.size() == written; });
  make_busy();
  EXPECT_TRUE(caller_.stream->writes_memory());
}

TEST_F(LocalStreamTest, WhoLooksOutTakesMemoryFirstButNotTwiceInARow) {
  make_busy();
  LoopDriver& driver = *called_.loop.driver;
  const LoopDriver::Awake awake(driver);
  called_.got.clear();
  EXPECT_FALSE(driver.poll_briefly());
  EXPECT_EQ(caller_.stream->write("one").bytes, 3U);
  ASSERT_TRUE(driver.poll_briefly());
  driver.turn(LoopDriver::kMemoryOnly);
  EXPECT_EQ(called_.got, "one");
  EXPECT_EQ(caller_.stream->write("two").bytes, 3U);
  EXPECT_FALSE(driver.poll_briefly()) << "sockets and timers have their turn";
}

TEST_F(LocalStreamTest, WhoIsAtWorkNeedNotBeRung) {
  make_busy();
  const LoopDriver::Awake awake(*called_.loop.driver);
  EXPECT_TRUE(called_.loop.driver->turn() < 2);
  called_.got.clear();
  EXPECT_EQ(caller_.stream->write("seen without a ring").bytes, 19U);
  called_.loop.driver->turn();
  EXPECT_EQ(called_.got, "seen without a ring");
}

TEST_F(LocalStreamTest, WhatDoesNotFitFollowsWhenThereIsRoom) {
  make_busy();
  called_.got.clear();
  const std::string much(1'000'000, 'x');
  std::size_t sent = 0;
  while (sent < much.size()) {
    const Stream::Io io =
        caller_.stream->write(std::string_view(much).substr(sent, 7), std::string_view(much).substr(sent + 7));
    sent += io.bytes;
    if (io.kind == Kind::would_block) {
      EXPECT_EQ(caller_.stream->wanted_events(true, true), kReadable) << "the socket has room: it would tell for ever";
      const std::size_t before = called_.got.size();
      called_.loop.run_until([&] { return called_.got.size() > before; });
      caller_.loop.run_until([] { return true; });
      EXPECT_EQ(caller_.stream->wanted_events(true, true), kReadable | kWritable);
    }
  }
  called_.loop.run_until([&] { return called_.got.size() == much.size(); });
}

TEST_F(LocalStreamTest, LendsWhatLiesInTheMemoryUntilItIsGivenBack) {
  make_busy();
  std::string room(100, '\0');
  const std::string all(SharedChannel::kCapacity, 'x');
  EXPECT_EQ(caller_.stream->write(all).bytes, all.size());
  const Stream::Lent lent = called_.stream->lend(room.data(), room.size());
  EXPECT_EQ(std::string_view(lent.bytes, lent.io.bytes), all.substr(0, room.size()));
  EXPECT_NE(lent.bytes, room.data());
  EXPECT_EQ(caller_.stream->write("y").kind, Kind::would_block);
  called_.stream->give_back();
  EXPECT_EQ(caller_.stream->write("y").kind, Kind::done);
  called_.got.clear();
  called_.loop.run_until([&] { return called_.got.size() == all.size() + 1 - room.size(); });
  EXPECT_EQ(called_.got.back(), 'y');
}

TEST_F(LocalStreamTest, AChildThatGivesBackWhatItsParentWasLentChangesNothing) {
  make_busy();
  EXPECT_EQ(caller_.stream->write("question").bytes, 8U);
  char room = 0;
  EXPECT_EQ(called_.stream->lend(&room, 1).io.bytes, 1U);
  const pid_t child = ::fork();
  if (child == 0) {
    ::usleep(100'000);  // until the parent has gone on
    called_.stream->give_back();
    ::_exit(0);
  }
  called_.stream->give_back();
  EXPECT_EQ(called_.read().bytes, 7U);
  int status = -1;
  ASSERT_EQ(::waitpid(child, &status, 0), child);
  const std::string all(SharedChannel::kCapacity, 'x');
  EXPECT_EQ(caller_.stream->write(all).bytes, all.size()) << "there is room for all";
}

TEST_F(LocalStreamTest, ASleepingWriterIsWokenWhenThereIsRoom) {
  make_busy();
  const std::string much(SharedChannel::kCapacity + 1, 'x');
  EXPECT_EQ(caller_.stream->write(much).bytes, SharedChannel::kCapacity);
  pollfd one{caller_.loop.driver->fd(), POLLIN, 0};
  EXPECT_EQ(::poll(&one, 1, 0), 0);
  called_.read();
  EXPECT_EQ(::poll(&one, 1, 0), 1);
}

TEST_F(LocalStreamTest, WritingToOneThatHasGoneFailsThoughItsMemoryIsFull) {
  make_busy();
  EXPECT_EQ(caller_.stream->write(std::string(SharedChannel::kCapacity, 'x')).bytes, SharedChannel::kCapacity);
  EXPECT_EQ(caller_.stream->write("x").kind, Kind::would_block);
  called_.stream->shutdown();
  EXPECT_EQ(caller_.stream->write("x").kind, Kind::would_block) << "who says nothing more may still listen";
  called_.close();
  EXPECT_EQ(caller_.stream->write("x").kind, Kind::failed);
  EXPECT_EQ(caller_.stream->error().code, Errc::connection_lost);
}

TEST_F(LocalStreamTest, TheLastWordsComeBeforeTheEnd) {
  make_busy();
  called_.got.clear();
  EXPECT_EQ(caller_.stream->write("last words").kind, Kind::done);
  caller_.close();
  called_.loop.run_until([&] { return called_.ended; });
  EXPECT_EQ(called_.got, "last words");
  EXPECT_EQ(called_.read().kind, Kind::closed);
  EXPECT_EQ(called_.stream->peek().kind, Kind::closed);
}

TEST_F(LocalStreamTest, WithoutMemoryItStaysWithTheSocket) {
  for (int i = 0; i < LocalStream::kBusyWrites - 1; ++i) {
    exchange("question", "answer");
  }
  caller_.calls.fail_at = caller_.calls.made + 2;  // after the eventfd and its place in the poller
  make_busy();
  EXPECT_FALSE(caller_.stream->writes_memory());
}

TEST_F(LocalStreamTest, WhatAnotherUserOffersIsNotTaken) {
  called_.calls.other_user = true;
  make_busy();
  EXPECT_FALSE(caller_.stream->writes_memory());
  EXPECT_FALSE(called_.stream->writes_memory());
}

TEST_F(LocalStreamTest, DescriptorsThatNobodyAskedForEndIt) {
  SocketPair pair;
  End called(std::move(pair.ours), Role::accepted);
  PlainStream other(SystemCalls::real(), std::move(pair.theirs));
  const std::array<int, 1> one{0};
  EXPECT_EQ(other.send_descriptors(one).kind, Kind::done);
  EXPECT_EQ(called.read().kind, Kind::failed);
  EXPECT_EQ(called.stream->error().code, Errc::connection_lost);
}

TEST_F(LocalStreamTest, AnOfferThatThereAreNoDescriptorsForIsNotTaken) {
  for (const rlim_t room : {0U, 1U}) {
    SocketPair pair;
    End called(std::move(pair.ours), Role::accepted);
    PlainStream other(SystemCalls::real(), std::move(pair.theirs));
    const std::array<int, 2> offered{other.fd(), other.fd()};
    EXPECT_EQ(other.send_descriptors(offered).kind, Kind::done);
    EXPECT_EQ(other.write("question").bytes, 8U);
    {
      const DescriptorsLeft left(room);
      EXPECT_EQ(called.read().kind, Kind::done);
    }
    EXPECT_EQ(called.got, "question");
  }
}

TEST_F(LocalStreamTest, ADoorbellThatCouldBlockIsNotTaken) {
  SocketPair pair;
  End called(std::move(pair.ours), Role::accepted);
  PlainStream other(SystemCalls::real(), std::move(pair.theirs));
  FileDescriptor memory;
  const auto channel = SharedChannel::create(SystemCalls::real(), memory);
  const FileDescriptor bell(::eventfd(0, EFD_CLOEXEC));
  EXPECT_EQ(other.send_descriptors(std::array<int, 2>{memory.get(), bell.get()}).kind, Kind::done);
  EXPECT_EQ(called.read().kind, Kind::would_block);
  EXPECT_EQ(called.stream->write("answer").bytes, 6U);
  EXPECT_FALSE(called.stream->writes_memory());
}

TEST_F(LocalStreamTest, AChildLeavesTheMemoryAlone) {
  make_busy();
  called_.got.clear();
  const pid_t child = ::fork();
  if (child == 0) {
    const bool refused = caller_.stream->write("x").kind == Kind::failed && caller_.read().kind == Kind::failed;
    ::_exit(refused && caller_.stream->error().code == Errc::forked ? 0 : 1);
  }
  int status = -1;
  ASSERT_EQ(::waitpid(child, &status, 0), child);
  EXPECT_EQ(status, 0);
  exchange("still", "there");
}

// Two loops that sleep and wake each other, as two processes would.
TEST_F(LocalStreamTest, TwoLoopsWakeEachOther) {
  constexpr int kRounds = 20'000;
  std::thread other([&] {
    for (int i = 0; i < kRounds; ++i) {
      called_.loop.run_until([&] { return !called_.got.empty(); });
      called_.got.clear();
      EXPECT_EQ(called_.stream->write("a").bytes, 1U);
    }
  });
  for (int i = 0; i < kRounds; ++i) {
    caller_.got.clear();
    EXPECT_EQ(caller_.stream->write("q").bytes, 1U);
    caller_.loop.run_until([&] { return !caller_.got.empty(); });
  }
  other.join();
  EXPECT_TRUE(caller_.stream->writes_memory());
}

}  // namespace
}  // namespace peercore::net::testing
