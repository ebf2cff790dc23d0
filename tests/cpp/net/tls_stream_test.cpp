#include "peercore/net/tls_stream.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <malloc.h>
#include <openssl/crypto.h>
#include <sys/wait.h>
#include <unistd.h>

#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "net/failing_calls.hpp"
#include "net/socket_pair.hpp"
#include "net/test_authority.hpp"
#include "storage/temporary_folder.hpp"

namespace peercore::net::testing {
namespace {

using Kind = Stream::Io::Kind;
using storage::testing::TemporaryFolder;

// Both ends of one connection over a pair of sockets; only the client's system calls can be made to fail.
class TlsStreamTest : public ::testing::Test {
 protected:
  TemporaryFolder folder_;
  TestAuthority authority_{folder_.path().string(), "authority"};
  Identity identity_ = authority_.issue("peer");
  std::shared_ptr<TlsContext> server_context_ =
      TlsContext::server({identity_.certificate, identity_.key, {}, {"http/1.1"}}).value();
  std::shared_ptr<TlsContext> client_context_ = [this] {
    TlsOptions options;
    options.ca_file = authority_.path();
    return TlsContext::client(options).value();
  }();
  FailingCalls calls_;
  TlsBuffers buffers_;
  std::unique_ptr<TlsStream> client_;
  std::unique_ptr<TlsStream> server_;

  void connect() {
    SocketPair pair;
    client_ =
        std::make_unique<TlsStream>(calls_, std::move(pair.ours),
                                    TlsEngine::client(client_context_, "peer.test", "peer.test:443").value(), buffers_);
    server_ = std::make_unique<TlsStream>(SystemCalls::real(), std::move(pair.theirs),
                                          TlsEngine::server(server_context_).value(), buffers_);
  }
  // What the client's handshake came to. A server that failed closes.
  Kind continue_handshake() {
    Stream::Io here{};
    Stream::Io there{};
    for (int i = 0; i < 100'000; ++i) {
      here = here.kind == Kind::would_block ? client_->handshake() : here;
      here.kind = here.kind == Kind::done && client_->flush().kind == Kind::failed ? Kind::failed : here.kind;
      if (server_ != nullptr) {
        there = there.kind == Kind::would_block ? server_->handshake() : there;
        if (there.kind == Kind::failed) {
          server_.reset();
        }
      }
      if (here.kind != Kind::would_block && (server_ == nullptr || there.kind != Kind::would_block)) {
        break;
      }
      if (here.kind == Kind::failed) {
        server_.reset();
      }
    }
    return here.kind;
  }
  const TlsEngine& client_engine() const { return dynamic_cast<const TlsEngine&>(client_->engine()); }
  void connect_and_shake_hands() {
    connect();
    ASSERT_EQ(continue_handshake(), Kind::done);
    EXPECT_EQ(client_engine().version(), "TLSv1.3");
  }
  static std::string read(Stream& stream, std::size_t size = 1 << 20) {
    std::string buffer(size, '\0');
    const auto io = stream.read(buffer.data(), buffer.size());
    return buffer.substr(0, io.bytes);
  }
  static Kind read_kind(Stream& stream) {
    char byte = 0;
    return stream.read(&byte, 1).kind;
  }
};

TEST_F(TlsStreamTest, BytesGoBothWays) {
  connect_and_shake_hands();
  EXPECT_EQ(read_kind(*server_), Kind::would_block);
  const std::size_t sends = calls_.sends;
  EXPECT_EQ(client_->write("head ", "body").bytes, 9U);
  EXPECT_EQ(calls_.sends, sends + 1);
  EXPECT_EQ(read(*server_), "head body");
  EXPECT_EQ(server_->write("", "answer").bytes, 6U);
  EXPECT_EQ(read(*client_), "answer");
  EXPECT_EQ(read_kind(*client_), Kind::would_block);
  EXPECT_EQ(client_->write("").kind, Kind::done);
}

TEST_F(TlsStreamTest, OneByteAtATime) {
  calls_.most_bytes = 1;
  connect_and_shake_hands();
  EXPECT_EQ(client_->write("hello").bytes, 5U);
  EXPECT_EQ(read(*server_), "hello");
  EXPECT_EQ(server_->write("answer").bytes, 6U);
  std::string got;
  for (int i = 0; i < 1000 && got != "answer"; ++i) {
    got += read(*client_);
  }
  EXPECT_EQ(got, "answer");
}

TEST_F(TlsStreamTest, MuchMoreThanTheSocketTakes) {
  connect_and_shake_hands();
  std::string sent;
  std::string got;
  while (sent.size() < 3'000'000) {
    const std::string part(200'000, static_cast<char>('a' + sent.size() % 26));
    const auto io = client_->write(part, part);
    if (io.kind == Kind::would_block) {
      EXPECT_TRUE(client_->has_unsent());
      EXPECT_EQ(client_->wanted_events(true, false), kReadable | kWritable);
      got += read(*server_);
      continue;
    }
    ASSERT_EQ(io.kind, Kind::done);
    EXPECT_LE(io.bytes, 64U * 1024);
    sent += std::string(io.bytes, part[0]);
  }
  for (int i = 0; i < 1000 && got.size() < sent.size(); ++i) {
    ASSERT_NE(client_->flush().kind, Kind::failed);
    got += read(*server_);
  }
  EXPECT_TRUE(got == sent);
  EXPECT_FALSE(client_->has_unsent());
  EXPECT_EQ(client_->wanted_events(true, false), kReadable);
}

TEST_F(TlsStreamTest, BytesThatWaitInsideAreTold) {
  connect_and_shake_hands();
  static_cast<void>(server_->write("abc"));
  EXPECT_FALSE(client_->has_buffered());
  EXPECT_EQ(read(*client_, 1), "a");
  EXPECT_TRUE(client_->has_buffered());
  EXPECT_EQ(read(*client_), "bc");
  EXPECT_FALSE(client_->has_buffered());
}

TEST_F(TlsStreamTest, PeekTakesInTicketsAndNoBytes) {
  connect_and_shake_hands();
  EXPECT_EQ(client_context_->session_count(), 0U);
  EXPECT_EQ(client_->peek().kind, Kind::would_block);
  EXPECT_GT(client_context_->session_count(), 0U);
  static_cast<void>(server_->write("unasked"));
  EXPECT_EQ(client_->peek().kind, Kind::done);
  EXPECT_EQ(read(*client_), "unasked");
  server_.reset();
  EXPECT_EQ(client_->peek().kind, Kind::closed);
}

TEST_F(TlsStreamTest, PeekSeesTheEndBehindTickets) {
  connect_and_shake_hands();
  server_.reset();
  EXPECT_EQ(client_->peek().kind, Kind::closed);
}

TEST_F(TlsStreamTest, TheNextConnectionResumes) {
  connect_and_shake_hands();
  static_cast<void>(client_->peek());
  connect_and_shake_hands();
  EXPECT_TRUE(client_engine().resumed());
}

// What each end of a connection holds when it is idle, after a text went both ways: less after a short one, when the
// buffers for long records are gone that a session ticket has made. A sanitizer's allocator reports nothing.
TEST_F(TlsStreamTest, AnIdleConnectionIsSmall) {
  constexpr std::size_t kPairs = 50;
  // OpenSSL 3.5 defaults to a post-quantum key exchange, and keeps its larger keys with the connection.
  const std::size_t key_share_kib = OpenSSL_version_num() >= 0x30500000 ? 10 : 0;
  connect_and_shake_hands();  // what is allocated once
  for (const auto& [text, bound] : {std::pair<std::size_t, std::size_t>{100'000, 40}, {100, 24}}) {
    std::vector<std::pair<std::unique_ptr<TlsStream>, std::unique_ptr<TlsStream>>> pairs;
    pairs.reserve(kPairs);
    const std::size_t before = ::mallinfo2().uordblks;
    for (std::size_t i = 0; i < kPairs; ++i) {
      connect_and_shake_hands();
      for (TlsStream* from : {client_.get(), server_.get()}) {
        static_cast<void>(from->write(std::string(text, 'x')));
        TlsStream& to = from == client_.get() ? *server_ : *client_;
        while (!read(to).empty()) {
        }
        EXPECT_FALSE(from->has_unsent());
      }
      pairs.emplace_back(std::move(client_), std::move(server_));
    }
    const std::size_t each = (::mallinfo2().uordblks - before) / (2 * kPairs);
    RecordProperty("bytes_per_end_after_" + std::to_string(text), static_cast<int>(each));
    EXPECT_LE(each, (bound + key_share_kib) * 1024);
  }
}

TEST_F(TlsStreamTest, WhatHadToWaitLeavesNoBuffer) {
  connect_and_shake_hands();
  const std::string text(60'000, 'x');
  static_cast<void>(client_->write(text));
  while (!read(*server_).empty()) {
  }
  const std::size_t before = ::mallinfo2().uordblks;  // with the buffers that all connections share
  while (!client_->has_unsent()) {
    static_cast<void>(client_->write(text));
  }
  while (client_->has_unsent()) {
    EXPECT_FALSE(read(*server_).empty());
    static_cast<void>(client_->flush());
  }
  while (!read(*server_).empty()) {
  }
  EXPECT_LT(::mallinfo2().uordblks, before + 10'000);
}

TEST_F(TlsStreamTest, ItEndsWithOrWithoutCloseNotify) {
  for (const bool polite : {true, false}) {
    connect_and_shake_hands();
    static_cast<void>(server_->write("last"));
    if (polite) {
      server_->shutdown();
    }
    server_.reset();
    EXPECT_EQ(read(*client_), "last");
    EXPECT_EQ(read_kind(*client_), Kind::closed);
    EXPECT_EQ(read_kind(*client_), Kind::closed);
  }
}

TEST_F(TlsStreamTest, AfterShutdownReadingGoesOn) {
  connect_and_shake_hands();
  client_->shutdown();
  EXPECT_EQ(read_kind(*server_), Kind::closed);
  EXPECT_EQ(server_->write("still").kind, Kind::done);
  EXPECT_EQ(read(*client_), "still");
}

TEST_F(TlsStreamTest, AFailedHandshakeTellsBothSidesWhy) {
  TlsOptions options;
  options.ca_file = TestAuthority(folder_.path().string(), "stranger").path();
  client_context_ = TlsContext::client(options).value();
  connect();
  EXPECT_EQ(client_->handshake().kind, Kind::would_block);
  EXPECT_EQ(server_->handshake().kind, Kind::would_block);
  EXPECT_EQ(client_->handshake().kind, Kind::failed);
  EXPECT_EQ(client_->error().code, Errc::tls_certificate);
  EXPECT_EQ(server_->handshake().kind, Kind::failed);
  EXPECT_EQ(server_->error().detail, "TLS with the other side: tlsv1 alert unknown ca");
}

// Every system call of a whole conversation fails once: an error each time, or nothing happened at all.
TEST_F(TlsStreamTest, TheNthSystemCallFails) {
  for (const int number : {ECONNRESET, EPIPE, EINTR, EAGAIN}) {
    for (std::size_t n = 0;; ++n) {
      connect();
      calls_.made = 0;
      calls_.fail_at = n;
      calls_.fail_with = number;
      const bool temporary = number == EINTR || number == EAGAIN;
      Kind kind = continue_handshake();
      if (kind == Kind::done) {
        kind = client_->write("question").kind;
      }
      if (kind == Kind::done) {
        kind = client_->flush().kind;
      }
      if (kind == Kind::done && server_ != nullptr) {
        EXPECT_EQ(read(*server_), "question");
        static_cast<void>(server_->write("answer"));
        std::string got;
        for (int i = 0; i < 10 && got.empty(); ++i) {
          char byte = 0;
          const auto io = client_->read(&byte, 1);
          kind = io.kind;
          got += io.kind == Kind::done ? std::string(1, byte) : "";
          if (io.kind == Kind::failed) {
            break;
          }
        }
      }
      EXPECT_EQ(kind, temporary || calls_.made <= n ? Kind::done : Kind::failed) << n << " " << describe_errno(number);
      if (kind == Kind::failed) {
        EXPECT_EQ(client_->error().code, Errc::connection_lost);
      }
      if (calls_.made <= n) {
        EXPECT_GT(n, 4U);
        break;
      }
    }
  }
}

TEST_F(TlsStreamTest, AChildCannotDisturbTheParentsConnection) {
  connect_and_shake_hands();
  const pid_t child = ::fork();
  if (child == 0) {
    const bool refused = client_->write("x").kind == Kind::failed && client_->error().code == Errc::forked &&
                         read_kind(*client_) == Kind::failed;
    client_->shutdown();
    ::_exit(refused ? 0 : 1);
  }
  int status = -1;
  ASSERT_EQ(::waitpid(child, &status, 0), child);
  EXPECT_EQ(status, 0);
  EXPECT_EQ(client_->write("still mine").kind, Kind::done);
  EXPECT_EQ(read(*server_), "still mine");
}

}  // namespace
}  // namespace peercore::net::testing
