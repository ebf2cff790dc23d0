#include "peercore/net/plain_stream.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/wait.h>
#include <unistd.h>

#include <array>
#include <string>

#include "net/failing_calls.hpp"
#include "net/socket_pair.hpp"

namespace peercore::net::testing {
namespace {

using Kind = Stream::Io::Kind;

class PlainStreamTest : public ::testing::Test {
 protected:
  SocketPair pair_;
  FailingCalls calls_;
  PlainStream stream_{calls_, std::move(pair_.ours)};

  std::string read(std::size_t size = 100) {
    std::string buffer(size, '\0');
    const auto io = stream_.read(buffer.data(), buffer.size());
    EXPECT_EQ(io.kind, Kind::done);
    return buffer.substr(0, io.bytes);
  }
  Kind read_kind() {
    char byte = 0;
    return stream_.read(&byte, 1).kind;
  }
};

TEST_F(PlainStreamTest, ReadsWhatIsThere) {
  EXPECT_EQ(read_kind(), Kind::would_block);
  pair_.send("hello");
  EXPECT_EQ(read(2), "he");
  EXPECT_EQ(read(), "llo");
  EXPECT_EQ(read_kind(), Kind::would_block);
}

TEST_F(PlainStreamTest, WritesHeadAndBodyInOneCall) {
  EXPECT_EQ(stream_.write("head ", "body").bytes, 9U);
  EXPECT_EQ(calls_.sends, 1U);
  EXPECT_EQ(stream_.write("", "body").bytes, 4U);
  EXPECT_EQ(stream_.write("head").bytes, 4U);
  EXPECT_EQ(calls_.sends, 3U);
  EXPECT_EQ(stream_.write("").kind, Kind::done);
  EXPECT_EQ(calls_.sends, 3U);
  EXPECT_EQ(pair_.receive(), "head bodybodyhead");
}

TEST_F(PlainStreamTest, AFullSocketBlocks) {
  const std::string much(1 << 20, 'x');
  std::size_t written = 0;
  Stream::Io io{Kind::done, 0};
  while ((io = stream_.write(much, much)).kind == Kind::done) {
    written += io.bytes;
  }
  EXPECT_EQ(io.kind, Kind::would_block);
  EXPECT_EQ(pair_.receive().size(), written);
  EXPECT_EQ(stream_.write("more").kind, Kind::done);
}

TEST_F(PlainStreamTest, TellsTheEndFromSilence) {
  pair_.send("last");
  pair_.theirs.reset();
  EXPECT_EQ(stream_.peek().kind, Kind::done);
  EXPECT_EQ(read(), "last");
  EXPECT_EQ(stream_.peek().kind, Kind::closed);
  EXPECT_EQ(read_kind(), Kind::closed);
  EXPECT_EQ(read_kind(), Kind::closed);
}

TEST_F(PlainStreamTest, WritingToAClosedOneFailsWithTheReasonAndWithoutASignal) {
  pair_.theirs.reset();
  EXPECT_EQ(stream_.write("x").kind, Kind::failed);
  EXPECT_EQ(stream_.error().code, Errc::connection_lost);
  EXPECT_EQ(stream_.error().detail, "sending: Broken pipe");
  EXPECT_EQ(stream_.write("x", "y").kind, Kind::failed);
}

TEST_F(PlainStreamTest, AfterShutdownReadingGoesOn) {
  stream_.shutdown();
  EXPECT_EQ(pair_.receive(), "");
  pair_.send("answer");
  EXPECT_EQ(read(), "answer");
}

TEST_F(PlainStreamTest, PeekTakesNothingOut) {
  EXPECT_EQ(stream_.peek().kind, Kind::would_block);
  pair_.send("x");
  EXPECT_EQ(stream_.peek().kind, Kind::done);
  EXPECT_EQ(read(), "x");
}

TEST_F(PlainStreamTest, FailuresOfTheSystemAreErrors) {
  for (const int number : {ECONNRESET, ETIMEDOUT, EIO}) {
    calls_.fail_with = number;
    calls_.fail_at = calls_.made;
    EXPECT_EQ(read_kind(), Kind::failed);
    EXPECT_EQ(stream_.error().detail, "receiving: " + describe_errno(number));
    calls_.fail_at = calls_.made;
    EXPECT_EQ(stream_.write("a", "b").kind, Kind::failed);
    EXPECT_EQ(stream_.error().detail, "sending: " + describe_errno(number));
  }
  calls_.fail_with = EINTR;
  calls_.fail_at = calls_.made;
  EXPECT_EQ(read_kind(), Kind::would_block);
}

TEST_F(PlainStreamTest, ItWaitsForWhatIsWanted) {
  EXPECT_EQ(stream_.wanted_events(false, false), 0U);
  EXPECT_EQ(stream_.wanted_events(true, false), kReadable);
  EXPECT_EQ(stream_.wanted_events(true, true), kReadable | kWritable);
  EXPECT_FALSE(stream_.has_buffered());
  EXPECT_FALSE(stream_.has_unsent());
  EXPECT_EQ(stream_.flush().kind, Kind::done);
}

TEST_F(PlainStreamTest, AChildCannotDisturbTheParentsConnection) {
  const pid_t child = ::fork();
  if (child == 0) {
    const bool refused = stream_.write("x").kind == Kind::failed && stream_.error().code == Errc::forked &&
                         read_kind() == Kind::failed && stream_.peek().kind == Kind::failed;
    stream_.shutdown();
    ::_exit(refused ? 0 : 1);
  }
  int status = -1;
  ASSERT_EQ(::waitpid(child, &status, 0), child);
  EXPECT_EQ(status, 0);
  EXPECT_EQ(stream_.write("still mine").kind, Kind::done);
  EXPECT_EQ(pair_.receive(), "still mine");
}

}  // namespace
}  // namespace peercore::net::testing
