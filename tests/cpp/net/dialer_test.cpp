#include "peercore/net/dialer.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/socket.h>

#include <atomic>
#include <functional>
#include <future>
#include <memory>
#include <string>
#include <thread>
#include <utility>

#include "base/platform/linux_only.hpp"
#include "net/failing_calls.hpp"
#include "net/listener.hpp"
#include "net/loop_runner.hpp"
#include "net/test_authority.hpp"
#include "storage/temporary_folder.hpp"

namespace peercore::net::testing {
namespace {

using Kind = Stream::Io::Kind;
using storage::testing::TemporaryFolder;
using ::testing::HasSubstr;
using ::testing::Not;
using ::testing::StartsWith;

// A lookup that was given up goes on, and reads its fixture. So the fixture's end waits for it.
class LookupsEnded {
 public:
  LookupsEnded() = default;
  LookupsEnded(const LookupsEnded&) = delete;
  LookupsEnded& operator=(const LookupsEnded&) = delete;
  ~LookupsEnded() { ended_.wait(); }

  /// What the resolver's lookup function holds for as long as it exists.
  std::shared_ptr<void> token() {
    auto promise = std::make_shared<std::promise<void>>();
    ended_ = promise->get_future();
    return promise;  // a promise that is destroyed makes its future ready
  }

 private:
  std::future<void> ended_;
};

class DialerTest : public ::testing::Test {
 protected:
  FailingCalls calls_;
  LoopRunner loop_{calls_};
  SystemClock clock_;
  std::shared_ptr<BlockingPool> threads_ = std::make_shared<BlockingPool>();
  std::vector<Address> addresses_;  ///< of every name
  LookupsEnded lookups_;
  std::shared_ptr<Resolver> resolver_ = std::make_shared<Resolver>(
      threads_, clock_, ResolverConfig{Seconds{0}, Seconds{0}, 1024, 32},
      [this, token = lookups_.token()](const std::string& host) -> Result<Resolver::Addresses> {
        if (addresses_.empty()) {
          return Error{Errc::host_not_found, "no such host as " + host};
        }
        return addresses_;
      });
  Dialer dialer_{*loop_.driver, resolver_};
  std::unique_ptr<Dial> dial_;
  std::optional<Result<std::unique_ptr<Stream>>> result_;

  ~DialerTest() override {
    dial_.reset();
    threads_->close();
  }
  void begin(DialTarget target, Seconds within = Seconds{30}) {
    result_.reset();
    dial_ = dialer_.dial(std::move(target), loop_.driver->now() + within,
                         [this](Result<std::unique_ptr<Stream>> result) { result_.emplace(std::move(result)); });
    EXPECT_FALSE(result_) << "an answer before dial returned";
  }
  Result<std::unique_ptr<Stream>>& dial(DialTarget target, Seconds within = Seconds{30}) {
    begin(std::move(target), within);
    loop_.run_until([&] { return result_.has_value(); });
    return *result_;
  }
  std::unique_ptr<Stream> connect(DialTarget target) {
    auto& result = dial(std::move(target));
    EXPECT_TRUE(result) << result.error().message();
    return result ? std::move(result).value() : nullptr;
  }
  Error failure(DialTarget target, Seconds within = Seconds{30}) {
    const auto& result = dial(std::move(target), within);
    EXPECT_FALSE(result);
    return result ? Error{Errc::invalid_argument, "connected"} : result.error();
  }
  static int family_of(const Stream& stream) {
    Address near;
    socklen_t size = sizeof near.storage;
    EXPECT_EQ(::getsockname(stream.fd(), reinterpret_cast<sockaddr*>(&near.storage), &size), 0);
    return near.family();
  }
  static DialTarget to(const std::string& host, std::uint16_t port) { return {host, port, {}, nullptr, {}}; }
  static std::uint16_t closed_port() {
    Listener listener;
    return listener.port();
  }
  void expect_nothing_left() {
    dial_.reset();
    EXPECT_EQ(loop_.driver->poller().size(), 1U);  // the inbox
    EXPECT_EQ(loop_.driver->timers().size(), 0U);
  }
};

TEST_F(DialerTest, ConnectsToANumericHost) {
  const Listener listener;
  const auto stream = connect(to("127.0.0.1", listener.port()));
  EXPECT_EQ(stream->write("hello").bytes, 5U);
  const FileDescriptor accepted = listener.accept(0);
  std::string got(5, '\0');
  EXPECT_EQ(::recv(accepted.get(), got.data(), got.size(), MSG_WAITALL), 5);
  EXPECT_EQ(got, "hello");
  int no_delay = 0;
  socklen_t size = sizeof no_delay;
  ::getsockopt(stream->fd(), IPPROTO_TCP, 1 /* TCP_NODELAY */, &no_delay, &size);
  EXPECT_NE(no_delay, 0);
  expect_nothing_left();
}

TEST_F(DialerTest, ConnectsToAName) {
  const Listener listener;
  addresses_ = {listener.address()};
  EXPECT_NE(connect(to("peer.test", listener.port())), nullptr);
  expect_nothing_left();
}

TEST_F(DialerTest, ConnectsToAUnixSocket) {
  const TemporaryFolder folder;
  const std::string path = folder.file("peer.sock");
  const Listener listener(Address::unix_socket(path).value());
  const auto stream = connect({"peer.test", 0, path, nullptr, {}});
  EXPECT_EQ(stream->write("x").bytes, 1U);
  expect_nothing_left();
  EXPECT_EQ(failure({"", 0, folder.file("none"), nullptr, {}}).detail,
            "cannot connect to " + folder.file("none") + " (" + folder.file("none") + ": No such file or directory)");
  EXPECT_EQ(failure({"", 0, std::string(200, 'x'), nullptr, {}}).code, Errc::invalid_argument);
  expect_nothing_left();
}

TEST_F(DialerTest, OnThisMachineItTakesTheShortcutOfItsUser) {
  LINUX_ONLY("A link over shared memory");
  Listener listener;
  DialTarget target = to("127.0.0.1", listener.port());
  target.shortcut = true;
  EXPECT_EQ(family_of(*connect(target)), AF_INET);  // there is none

  const Address name = *Address::numeric("127.0.0.1", listener.port())->shortcut();
  const FileDescriptor beside(::socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0));
  ASSERT_EQ(::bind(beside.get(), name.get(), name.size), 0);
  ASSERT_EQ(::listen(beside.get(), 8), 0);
  EXPECT_EQ(family_of(*connect(target)), AF_UNIX);
  calls_.other_user = true;
  EXPECT_EQ(family_of(*connect(target)), AF_INET);
  calls_.other_user = false;
  target.shortcut = false;
  EXPECT_EQ(family_of(*connect(target)), AF_INET);

  calls_.other_user = true;  // whose socket a path names is the caller's choice
  target.unix_path = name.text().replace(0, 1, 1, '\0');
  target.shortcut = true;
  EXPECT_EQ(family_of(*connect(target)), AF_UNIX);

  target = to("127.0.0.1", closed_port());
  target.shortcut = true;
  EXPECT_THAT(failure(target).message(), Not(HasSubstr("@peercore")));
}

TEST_F(DialerTest, RefusedByOneItTakesTheNext) {
  const Listener listener;
  addresses_ = {*Address::numeric("127.0.0.2", 0), *Address::numeric("127.0.0.1", 0)};
  const auto stream = connect(to("peer.test", listener.port()));
  EXPECT_NE(stream, nullptr);
  expect_nothing_left();
}

TEST_F(DialerTest, RefusedByAllItTellsEveryReason) {
  const std::uint16_t port = closed_port();
  addresses_ = {*Address::numeric("127.0.0.1", 0), *Address::numeric("127.0.0.2", 0)};
  const std::string text = std::to_string(port);
  const Error error = failure(to("peer.test", port));
  EXPECT_EQ(error.code, Errc::connect_failed);
  EXPECT_EQ(error.detail, "cannot connect to peer.test:" + text + " (127.0.0.1:" + text +
                              ": Connection refused; 127.0.0.2:" + text + ": Connection refused)");
  EXPECT_EQ(error.os_error, ECONNREFUSED);
  expect_nothing_left();
}

TEST_F(DialerTest, AnUnknownHost) {
  const Error error = failure(to("nobody.test", 80));
  EXPECT_EQ(error.code, Errc::host_not_found);
  EXPECT_EQ(error.detail, "no such host as nobody.test");
  expect_nothing_left();
}

// A socket that never answers: its queue of connections is full.
struct Silent {
  Listener listener;
  std::vector<FileDescriptor> fillers;

  Silent() {
    EXPECT_EQ(::listen(fd(), 0), 0);
    for (int i = 0; i < 64; ++i) {
      FileDescriptor& filler = fillers.emplace_back(::socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0));
      static_cast<void>(::connect(filler.get(), listener.address().get(), listener.address().size));
    }
  }
  int fd() const { return listener.fd(); }
};

TEST_F(DialerTest, ASilentAddressDoesNotHoldUpTheNext) {
  const Silent silent;
  // The same port on another address of the loopback network, which answers.
  const Listener listener(*Address::numeric("127.0.0.2", silent.listener.port()));
  addresses_ = {*Address::numeric("127.0.0.1", 0), *Address::numeric("127.0.0.2", 0)};
  const Seconds begun = loop_.driver->now();
  EXPECT_NE(connect(to("peer.test", silent.listener.port())), nullptr);
  EXPECT_GE(loop_.driver->now() - begun, ConnectRace::kAttemptDelay);
  expect_nothing_left();
}

TEST_F(DialerTest, TheDeadlineTellsHowFarItCame) {
  const Silent silent;
  const std::string text = std::to_string(silent.listener.port());
  const Error error = failure(to("127.0.0.1", silent.listener.port()), Seconds{0.02});
  EXPECT_EQ(error.code, Errc::connect_timeout);
  EXPECT_EQ(error.detail,
            "connecting to 127.0.0.1:" + text + " took too long (no response from 127.0.0.1:" + text + ")");
  expect_nothing_left();
}

TEST_F(DialerTest, ADeadlineThatHasPassed) {
  const Listener listener;
  EXPECT_EQ(failure(to("127.0.0.1", listener.port()), Seconds{-1}).code, Errc::connect_timeout);
  expect_nothing_left();
}

TEST_F(DialerTest, GivenUpNothingFollows) {
  const Listener listener;
  addresses_ = {listener.address()};
  for (const char* host : {"127.0.0.1", "peer.test"}) {
    begin(to(host, listener.port()));
    expect_nothing_left();
  }
  begin(to("127.0.0.1", closed_port()));
  expect_nothing_left();
  EXPECT_NE(connect(to("127.0.0.1", listener.port())), nullptr);
}

TEST_F(DialerTest, DoneMayDestroyTheDial) {
  const Listener listener;
  for (const std::uint16_t port : {listener.port(), closed_port()}) {
    bool called = false;
    dial_ = dialer_.dial(to("127.0.0.1", port), loop_.driver->now() + Seconds{30},
                         [&](const Result<std::unique_ptr<Stream>>& /*result*/) {
                           dial_.reset();
                           called = true;
                         });
    loop_.run_until([&] { return called; });
    expect_nothing_left();
  }
}

// ---- TLS

class TlsDialerTest : public DialerTest {
 protected:
  TemporaryFolder folder_;
  TestAuthority authority_{folder_.path().string(), "authority"};
  Identity identity_ = authority_.issue("peer", {"DNS:peer.test, IP:127.0.0.1", -1, 1});
  std::shared_ptr<TlsContext> client_ = [this] {
    TlsOptions options;
    options.ca_file = authority_.path();
    return TlsContext::client(options).value();
  }();
  Listener listener_;
  std::function<void(FileDescriptor)> serve_ = [this](FileDescriptor socket) { echo(std::move(socket)); };
  std::atomic<bool> stop_{false};
  std::thread server_;

  void start_server() {
    server_ = std::thread([this] {
      while (true) {
        FileDescriptor socket = listener_.accept(0);
        if (stop_) {
          return;
        }
        serve_(std::move(socket));
      }
    });
  }
  ~TlsDialerTest() override {
    stop_ = true;
    if (server_.joinable()) {
      const FileDescriptor last(::socket(AF_INET, SOCK_STREAM, 0));
      EXPECT_EQ(::connect(last.get(), listener_.address().get(), listener_.address().size), 0);
      server_.join();
    }
  }
  // One message back, on a blocking socket.
  void echo(FileDescriptor socket) const {
    TlsBuffers buffers;
    const auto context = TlsContext::server({identity_.certificate, identity_.key, {}, {"http/1.1"}}).value();
    TlsStream stream(SystemCalls::real(), std::move(socket), TlsEngine::server(context).value(), buffers);
    Stream::Io io{};
    do {
      io = stream.handshake();
    } while (io.kind == Kind::would_block);
    std::string message(100, '\0');
    do {
      io = stream.read(message.data(), message.size());
    } while (io.kind == Kind::would_block);
    if (io.kind == Kind::done) {
      static_cast<void>(stream.write(message.substr(0, io.bytes)));
      stream.shutdown();
    }
  }
  DialTarget target(const std::string& name = "peer.test") const {
    return {"127.0.0.1", listener_.port(), {}, client_, name};
  }
};

TEST_F(TlsDialerTest, ConnectsAndTalks) {
  start_server();
  const auto stream = connect(target());
  expect_nothing_left();
  EXPECT_EQ(stream->write("hello").bytes, 5U);
  std::string got(100, '\0');
  Stream::Io io{};
  while ((io = stream->read(got.data(), got.size())).kind == Kind::would_block) {
    std::this_thread::yield();
  }
  EXPECT_EQ(got.substr(0, io.bytes), "hello");
}

TEST_F(TlsDialerTest, TheHostIsTheNameWhenNoneIsGiven) {
  start_server();
  EXPECT_NE(connect(target("")), nullptr);
}

TEST_F(TlsDialerTest, ACertificateThatIsNotTrusted) {
  start_server();
  const Error error = failure(target("other.test"));
  EXPECT_EQ(error.code, Errc::tls_certificate);
  EXPECT_THAT(error.detail, HasSubstr("it is not for other.test but for peer.test"));
  expect_nothing_left();
}

TEST_F(TlsDialerTest, AServerThatDoesNotSpeakTls) {
  serve_ = [](const FileDescriptor& socket) {
    std::string hello(10, '\0');
    static_cast<void>(::recv(socket.get(), hello.data(), hello.size(), MSG_WAITALL));
    static_cast<void>(::send(socket.get(), "HTTP/1.1 400 Bad Request\r\n\r\n", 28, MSG_NOSIGNAL));
    ::shutdown(socket.get(), SHUT_WR);
    std::string rest(2000, '\0');
    static_cast<void>(::recv(socket.get(), rest.data(), rest.size(), MSG_WAITALL));
  };
  start_server();
  const Error error = failure(target());
  EXPECT_EQ(error.code, Errc::tls_failed);
  EXPECT_THAT(error.detail, HasSubstr("is not TLS"));
  expect_nothing_left();
}

TEST_F(TlsDialerTest, AServerThatSaysNothing) {
  const Error error = failure(target(), Seconds{0.05});  // the system connects, nobody shakes hands
  EXPECT_EQ(error.code, Errc::connect_timeout);
  EXPECT_THAT(error.detail, HasSubstr("during the TLS handshake"));
  expect_nothing_left();
}

// Every system call of a whole dial fails once, and then the next one: an error each time, nothing left, no crash.
TEST_F(TlsDialerTest, TheNthSystemCallFails) {
  start_server();
  std::size_t successes = 0;
  for (std::size_t n = 0; successes == 0 || n < 4; ++n) {
    ASSERT_LT(n, 200U);
    calls_.made = 0;
    calls_.fail_at = n;
    calls_.fail_with = ECONNRESET;
    const auto& result = dial(target());
    if (calls_.made <= n) {
      EXPECT_TRUE(result) << result.error().message();
      ++successes;
    } else if (!result) {
      EXPECT_THAT(result.error().message(), StartsWith("cannot connect to 127.0.0.1:"));
    }
    result_.reset();
    calls_.fail_at = FailingCalls::kNever;
    expect_nothing_left();
  }
}

}  // namespace
}  // namespace peercore::net::testing
