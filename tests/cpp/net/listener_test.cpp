#include "peercore/net/listener.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include <filesystem>
#include <fstream>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "base/platform/linux_only.hpp"
#include "net/failing_calls.hpp"
#include "net/loop_runner.hpp"
#include "peercore/net/dialer.hpp"
#include "storage/temporary_folder.hpp"

namespace peercore::net::testing {
namespace {

using storage::testing::TemporaryFolder;
using ::testing::EndsWith;
using ::testing::HasSubstr;
using ::testing::StartsWith;

// The tests' own Listener (listener.hpp) has the same name.
using Tested = net::Listener;

class ListenerTest : public ::testing::Test {
 protected:
  FailingCalls calls_;
  LoopRunner loop_{calls_};
  std::vector<std::unique_ptr<Stream>> streams_;
  std::vector<Address> from_;

  Result<std::unique_ptr<Tested>> open(const Address& at) {
    return Tested::open(*loop_.driver, at, [this](std::unique_ptr<Stream> stream, const Address& from) {
      streams_.push_back(std::move(stream));
      from_.push_back(from);
    });
  }
  std::unique_ptr<Tested> listen(const Address& at = *Address::numeric("127.0.0.1", 0)) {
    auto made = open(at);
    EXPECT_TRUE(made) << made.error().message();
    return made ? std::move(made).value() : nullptr;
  }
  static FileDescriptor connect(const Address& to) {
    FileDescriptor socket(::socket(to.family(), SOCK_STREAM | SOCK_CLOEXEC, 0));
    EXPECT_EQ(::connect(socket.get(), to.get(), to.size), 0);
    return socket;
  }
  void wait_for(std::size_t streams) {
    loop_.run_until([&] { return streams_.size() >= streams; });
  }
};

TEST_F(ListenerTest, TakesConnectionsOnAPortOfTheSystemsChoice) {
  const auto listener = listen();
  EXPECT_THAT(listener->address().text(), StartsWith("127.0.0.1:"));
  EXPECT_THAT(listener->address().text(), ::testing::Not(EndsWith(":0")));
  const FileDescriptor far = connect(listener->address());
  wait_for(1);
  EXPECT_THAT(from_[0].text(), StartsWith("127.0.0.1:"));
  EXPECT_EQ(streams_[0]->write("hello").bytes, 5U);
  std::string got(5, '\0');
  EXPECT_EQ(::recv(far.get(), got.data(), got.size(), MSG_WAITALL), 5);
  EXPECT_EQ(got, "hello");
}

TEST_F(ListenerTest, ThatOfThisMachineAloneHasAShortcut) {
  LINUX_ONLY("A link over shared memory");
  const auto take = [this](std::unique_ptr<Stream> stream, const Address& from) {
    streams_.push_back(std::move(stream));
    from_.push_back(from);
  };
  auto opened = Tested::open_with_shortcut(*loop_.driver, *Address::numeric("127.0.0.1", 0), take);
  ASSERT_TRUE(opened) << opened.error().message();
  ASSERT_EQ(opened.value().size(), 2U);
  const Address where = opened.value().front()->address();
  EXPECT_EQ(opened.value().back()->address(), where.shortcut());
  const FileDescriptor far = connect(*where.shortcut());
  wait_for(1);
  EXPECT_EQ(from_[0], where);

  EXPECT_EQ(Tested::open_with_shortcut(*loop_.driver, *Address::numeric("0.0.0.0", 0), take).value().size(), 1U);
  const auto tls = TlsContext::server({}).value();
  EXPECT_EQ(Tested::open_with_shortcut(*loop_.driver, *Address::numeric("127.0.0.1", 0), take, tls).value().size(), 1U);
  EXPECT_FALSE(Tested::open_with_shortcut(*loop_.driver, where, take));
}

TEST_F(ListenerTest, TakesTlsConnectionsWithACertificateOfItsOwn) {
  auto made = Tested::open(
      *loop_.driver, *Address::numeric("127.0.0.1", 0),
      [this](std::unique_ptr<Stream> stream, const Address& /*from*/) { streams_.push_back(std::move(stream)); },
      TlsContext::server({}).value());
  ASSERT_TRUE(made) << made.error().message();
  const std::string at = made.value()->address().text();
  const auto port = static_cast<std::uint16_t>(std::stoul(at.substr(at.rfind(':') + 1)));
  TlsOptions anybody;
  anybody.verify = false;
  Dialer dialer(*loop_.driver, Resolver::shared());
  std::unique_ptr<Stream> near;
  const auto dial = dialer.dial({"127.0.0.1", port, {}, TlsContext::client(anybody).value(), {}},
                                loop_.driver->now() + Seconds{30}, [&](Result<std::unique_ptr<Stream>> stream) {
                                  ASSERT_TRUE(stream) << stream.error().message();
                                  near = std::move(stream).value();
                                  EXPECT_EQ(near->write("hello").bytes, 5U);
                                });
  std::string got(100, '\0');
  Stream::Io io;
  loop_.run_until([&] {
    io = streams_.empty() ? Stream::Io{} : streams_[0]->read(got.data(), got.size());
    return io.kind == Stream::Io::Kind::done && near != nullptr;
  });
  EXPECT_EQ(got.substr(0, io.bytes), "hello");
}

TEST_F(ListenerTest, MoreConnectionsThanOneTurnTakes) {
  const auto listener = listen();
  std::vector<FileDescriptor> far;
  for (int i = 0; i < Tested::kMaxAtOnce + 10; ++i) {
    far.push_back(connect(listener->address()));
  }
  loop_.driver->turn();
  EXPECT_EQ(streams_.size(), static_cast<std::size_t>(Tested::kMaxAtOnce));
  wait_for(far.size());
}

TEST_F(ListenerTest, APortThatIsTaken) {
  const auto listener = listen();
  const auto second = open(listener->address());
  ASSERT_FALSE(second);
  EXPECT_EQ(second.error().code, Errc::connect_failed);
  EXPECT_EQ(second.error().detail, "cannot listen on " + listener->address().text() + ": Address already in use");
}

TEST_F(ListenerTest, TheFileOfAUnixSocketGoesWithIt) {
  const TemporaryFolder folder;
  const std::string path = folder.file("node.sock");
  auto listener = listen(Address::unix_socket(path).value());
  EXPECT_EQ(listener->address().text(), path);
  const FileDescriptor far = connect(listener->address());
  wait_for(1);
  listener.reset();
  EXPECT_FALSE(std::filesystem::exists(path));
}

TEST_F(ListenerTest, AnAbandonedFileIsReplacedALiveOneIsNot) {
  const TemporaryFolder folder;
  const std::string path = folder.file("node.sock");
  const Address at = Address::unix_socket(path).value();
  {
    const FileDescriptor killed(::socket(AF_UNIX, SOCK_STREAM, 0));
    ASSERT_EQ(::bind(killed.get(), at.get(), at.size), 0);
  }
  ASSERT_TRUE(std::filesystem::exists(path));
  const auto listener = listen(at);
  ASSERT_NE(listener, nullptr);
  const auto second = open(at);
  ASSERT_FALSE(second);
  EXPECT_THAT(second.error().detail, HasSubstr("Address already in use"));
  EXPECT_TRUE(std::filesystem::exists(path));
}

TEST_F(ListenerTest, AFileThatIsNoSocketStays) {
  const TemporaryFolder folder;
  const std::string path = folder.file("notes.txt");
  std::ofstream(path) << "important";
  EXPECT_FALSE(open(Address::unix_socket(path).value()));
  EXPECT_EQ(std::filesystem::file_size(path), 9U);
}

TEST_F(ListenerTest, AFileThatAnotherTookOverStays) {
  const TemporaryFolder folder;
  const std::string path = folder.file("node.sock");
  const Address at = Address::unix_socket(path).value();
  auto first = listen(at);
  std::filesystem::rename(path, folder.file("old.sock"));
  const auto second = listen(at);
  first.reset();
  EXPECT_TRUE(std::filesystem::exists(path));
}

TEST_F(ListenerTest, WithoutDescriptorsItPausesAndTakesThemLater) {
  const auto listener = listen();
  const FileDescriptor far = connect(listener->address());
  for (const int reason : {EMFILE, ENFILE, ENOMEM}) {
    calls_.fail_with = reason;
    calls_.fail_at = calls_.made + 1;  // after the poller's fetch
    loop_.driver->turn();
    ASSERT_TRUE(streams_.empty());
    EXPECT_EQ(loop_.driver->poller().dispatch(Poller::kMaxEvents), 0U) << "the loop would spin";
    const auto failure = loop_.driver->pop_accept_failure().value_or(LoopDriver::AcceptFailure{});
    EXPECT_EQ(failure.address, listener->address().text());
    EXPECT_EQ(failure.number, reason);
    loop_.run_until([&] { return loop_.driver->timers().size() == 0; });
    EXPECT_FALSE(loop_.driver->pop_accept_failure());
    if (!streams_.empty()) {
      break;
    }
  }
  wait_for(1);
}

TEST_F(ListenerTest, AConnectionThatIsGoneAgainHoldsUpNobody) {
  const auto listener = listen();
  const FileDescriptor far = connect(listener->address());
  calls_.fail_with = ECONNABORTED;
  calls_.fail_at = calls_.made + 1;
  loop_.driver->turn();
  EXPECT_EQ(streams_.size(), 1U);
  EXPECT_FALSE(loop_.driver->pop_accept_failure());
}

// Whatever call fails: an error that says so and nothing left behind, or a listener that works.
TEST_F(ListenerTest, EveryCallMayFail) {
  const TemporaryFolder folder;
  const Address at = Address::unix_socket(folder.file("node.sock")).value();
  const std::size_t before = loop_.driver->poller().size();
  int failures = 0;
  for (std::size_t nth = 0; nth < 8; ++nth) {
    calls_.fail_with = EACCES;
    calls_.fail_at = calls_.made + nth;
    auto made = open(at);
    calls_.fail_at = FailingCalls::kNever;
    if (!made) {
      ++failures;
      EXPECT_EQ(made.error().code, Errc::connect_failed);
      EXPECT_THAT(made.error().detail, HasSubstr("Permission denied"));
    } else {
      std::move(made).value().reset();
    }
    EXPECT_EQ(loop_.driver->poller().size(), before);
    EXPECT_TRUE(std::filesystem::is_empty(folder.path()));
  }
  EXPECT_EQ(failures, 5);  // socket, bind, listen, getsockname, the poller's add
}

TEST_F(ListenerTest, TheCallbackMayDestroyIt) {
  std::unique_ptr<Tested> listener;
  int taken = 0;
  auto made =
      Tested::open(*loop_.driver, *Address::numeric("127.0.0.1", 0), [&](auto /*stream*/, const auto& /*from*/) {
        ++taken;
        listener.reset();
      });
  listener = std::move(made).value();
  const FileDescriptor first = connect(listener->address());
  const FileDescriptor second = connect(listener->address());
  loop_.driver->turn();
  EXPECT_EQ(taken, 1);
}

TEST_F(ListenerTest, AChildLeavesTheFileToItsParent) {
  const TemporaryFolder folder;
  const std::string path = folder.file("node.sock");
  auto listener = listen(Address::unix_socket(path).value());
  const pid_t child = ::fork();
  if (child == 0) {
    listener.reset();
    ::_exit(std::filesystem::exists(path) ? 0 : 1);
  }
  int status = -1;
  ASSERT_EQ(::waitpid(child, &status, 0), child);
  EXPECT_EQ(status, 0);
}

}  // namespace
}  // namespace peercore::net::testing
