#include "peercore/net/tls_engine.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <memory>
#include <string>
#include <utility>

#include "net/test_authority.hpp"
#include "storage/temporary_folder.hpp"

namespace peercore::net::testing {
namespace {

using Step = TlsEngine::Step;
using storage::testing::TemporaryFolder;
using ::testing::HasSubstr;

// One side, with the bytes it wants to send. What is fed is cut into pieces of `most` bytes.
struct Side {
  std::unique_ptr<TlsEngine> engine;
  std::string output;
  Step step = Step::want_input;

  explicit Side(Result<std::unique_ptr<TlsEngine>> made) : engine(std::move(made).value()) { engine->write_to(output); }

  void handshake_with(std::string& input, std::size_t most) {
    do {
      const std::string piece = input.substr(0, most);
      input.erase(0, piece.size());
      engine->feed(piece);
      step = engine->handshake().step;
      engine->settle();
    } while (step == Step::want_input && !input.empty());
  }

  std::string read() {
    std::string buffer(100'000, '\0');
    const auto outcome = engine->read(buffer.data(), buffer.size());
    step = outcome.step;
    return buffer.substr(0, outcome.bytes);
  }
  std::string read_from(Side& other) {
    engine->feed(other.output);
    std::string got = read();
    engine->settle();
    other.output.clear();
    return got;
  }
};

class TlsEngineTest : public ::testing::Test {
 protected:
  TemporaryFolder folder_;
  TestAuthority authority_{folder_.path().string(), "authority"};
  Identity identity_ = authority_.issue("peer");
  std::shared_ptr<TlsContext> server_context_ = server_context(identity_);
  TlsOptions options_ = [this] {
    TlsOptions options;
    options.ca_file = authority_.path();
    return options;
  }();
  std::shared_ptr<TlsContext> client_context_ = TlsContext::client(options_).value();

  static std::shared_ptr<TlsContext> server_context(const Identity& identity, const std::string& client_ca = {}) {
    return TlsContext::server({identity.certificate, identity.key, client_ca, {"http/1.1"}}).value();
  }
  Side client(const std::string& name = "peer.test") const {
    return Side(TlsEngine::client(client_context_, name, "peer.test:443"));
  }
  Side server() const { return Side(TlsEngine::server(server_context_)); }

  static void continue_handshake(Side& a, Side& b, std::size_t most = std::string::npos) {
    for (int flight = 0; flight < 10; ++flight) {
      a.handshake_with(b.output, most);
      b.handshake_with(a.output, most);
    }
  }
  // The reason why a client with these options does not trust a server with this certificate; empty: it does.
  std::string distrust(const TlsOptions& options, const Identity& identity, const std::string& name = "peer.test") {
    client_context_ = TlsContext::client(options).value();
    server_context_ = server_context(identity);
    Side here = client(name);
    Side there = server();
    continue_handshake(here, there);
    if (here.step == Step::done) {
      return "";
    }
    EXPECT_EQ(here.engine->error().code, Errc::tls_certificate);
    EXPECT_EQ(there.step, Step::failed) << "no alert has come";
    return here.engine->error().detail;
  }
};

TEST_F(TlsEngineTest, HandshakeWithBytesInPiecesOfAnySize) {
  for (const std::size_t most :
       {std::size_t{1}, std::size_t{2}, std::size_t{7}, std::size_t{1000}, std::string::npos}) {
    Side here = client();
    Side there = server();
    continue_handshake(here, there, most);
    EXPECT_EQ(here.step, Step::done) << most;
    EXPECT_EQ(there.step, Step::done) << most;
    EXPECT_EQ(here.engine->version(), "TLSv1.3");
    EXPECT_EQ(here.engine->protocol(), "http/1.1");
    EXPECT_EQ(there.engine->protocol(), "http/1.1");
    EXPECT_EQ(here.engine->peer_fingerprint(), identity_.fingerprint);
  }
}

TEST_F(TlsEngineTest, BytesGoBothWays) {
  Side here = client();
  Side there = server();
  continue_handshake(here, there);
  const std::string request(50'000, 'q');
  EXPECT_EQ(here.engine->write(request).bytes, request.size());
  EXPECT_EQ(here.output.find("qqqq"), std::string::npos);
  EXPECT_EQ(there.read_from(here), request);
  EXPECT_EQ(there.engine->write("answer").step, Step::done);
  EXPECT_EQ(here.read_from(there), "answer");
  EXPECT_EQ(here.read(), "");
  EXPECT_EQ(here.step, Step::want_input);
  EXPECT_EQ(here.engine->write("").step, Step::done);
}

TEST_F(TlsEngineTest, LargeWritesGoInFullRecords) {
  constexpr std::size_t kOverhead = 22;  // of a record in TLS 1.3
  Side here = client();
  Side there = server();
  continue_handshake(here, there);
  const std::string body(2048 + 10 * 16'384, 'x');
  ASSERT_EQ(here.engine->write(body).step, Step::done);
  EXPECT_EQ(here.output.size(), body.size() + 11 * kOverhead);
}

TEST_F(TlsEngineTest, WhatIsNotTakenIsKept) {
  Side here = client();
  Side there = server();
  continue_handshake(here, there);
  static_cast<void>(here.engine->write("one"));
  static_cast<void>(here.engine->write("two"));
  {
    const std::string gone_afterwards = std::exchange(here.output, {});
    there.engine->feed(gone_afterwards);
    char byte = 0;
    EXPECT_EQ(there.engine->read(&byte, 1).bytes, 1U);
    there.engine->settle();
  }
  EXPECT_TRUE(there.engine->has_buffered());
  EXPECT_EQ(there.engine->peek().step, Step::done);
  EXPECT_EQ(there.engine->peek().bytes, 1U);
  EXPECT_EQ(there.read(), "netwo");
  EXPECT_FALSE(there.engine->has_buffered());
  EXPECT_EQ(there.engine->peek().step, Step::want_input);
}

TEST_F(TlsEngineTest, ItEndsWithOrWithoutCloseNotify) {
  for (const bool polite : {true, false}) {
    Side here = client();
    Side there = server();
    continue_handshake(here, there);
    if (polite) {
      there.engine->send_close_notify();
    }
    here.engine->feed(there.output);
    here.engine->feed_end();
    for (int i = 0; i < 2; ++i) {
      EXPECT_EQ(here.read(), "");
      EXPECT_EQ(here.step, Step::closed) << here.engine->error().detail;
      EXPECT_EQ(here.engine->peek().step, Step::closed);
    }
  }
}

TEST_F(TlsEngineTest, AnEndDuringTheHandshakeIsAFailure) {
  Side here = client();
  EXPECT_EQ(here.engine->handshake().step, Step::want_input);
  here.engine->feed_end();
  EXPECT_EQ(here.engine->handshake().step, Step::failed);
  EXPECT_EQ(here.engine->error().code, Errc::tls_failed);
  EXPECT_EQ(here.engine->error().detail, "TLS with peer.test: the connection ended during the handshake");
  EXPECT_EQ(here.engine->handshake().step, Step::failed);
}

TEST_F(TlsEngineTest, WhatIsNotTlsIsAFailure) {
  Side here = client();
  EXPECT_EQ(here.engine->handshake().step, Step::want_input);
  here.engine->feed("HTTP/1.1 400 Bad Request\r\n\r\n");
  EXPECT_EQ(here.engine->handshake().step, Step::failed);
  EXPECT_EQ(here.engine->error().detail, "TLS with peer.test: what the other side sends is not TLS");
}

TEST_F(TlsEngineTest, ADamagedRecordIsAFailure) {
  Side here = client();
  Side there = server();
  continue_handshake(here, there);
  here.read_from(there);
  static_cast<void>(there.engine->write("answer"));
  there.output.back() = static_cast<char>(there.output.back() ^ 1);
  EXPECT_EQ(here.read_from(there), "");
  EXPECT_EQ(here.step, Step::failed);
  EXPECT_EQ(here.engine->error().code, Errc::tls_failed);
  EXPECT_EQ(here.engine->write("x").step, Step::failed);
  EXPECT_EQ(here.engine->peek().step, Step::failed);
  here.engine->send_close_notify();
}

TEST_F(TlsEngineTest, SessionsAreResumed) {
  for (int round = 0; round < 3; ++round) {
    Side here = client();
    Side there = server();
    continue_handshake(here, there);
    EXPECT_EQ(here.engine->resumed(), round > 0) << client_context_->session_count();
    EXPECT_EQ(there.engine->resumed(), round > 0);
    here.read_from(there);  // tickets come after the handshake
    EXPECT_GT(client_context_->session_count(), 0U);
  }
}

TEST_F(TlsEngineTest, ATicketIsUsedOnce) {
  Side first = client();
  Side there = server();
  continue_handshake(first, there);
  first.read_from(there);
  const std::size_t tickets = client_context_->session_count();
  for (std::size_t left = tickets; left > 0; --left) {
    EXPECT_EQ(client_context_->session_count(), left);
    const Side next = client();
  }
  EXPECT_EQ(client_context_->session_count(), 0U);
}

TEST_F(TlsEngineTest, SessionsOfOnePeerAreNotOfferedToAnother) {
  Side first = client();
  Side there = server();
  continue_handshake(first, there);
  first.read_from(there);
  const std::size_t tickets = client_context_->session_count();
  const Side other(TlsEngine::client(client_context_, "peer.test", "other.test:443"));
  EXPECT_EQ(client_context_->session_count(), tickets);
}

// ---- whom to trust

TEST_F(TlsEngineTest, AnExpiredCertificateIsNamedSo) {
  const auto identity = authority_.issue("old", {"DNS:peer.test", -10, -5});
  EXPECT_THAT(distrust(options_, identity),
              HasSubstr("the certificate of peer.test is not trusted: it has expired on "));
  const auto future = authority_.issue("future", {"DNS:peer.test", 5, 10});
  EXPECT_THAT(distrust(options_, future), HasSubstr("it is not valid before "));
}

TEST_F(TlsEngineTest, AnotherNameIsNamedSo) {
  EXPECT_EQ(distrust(options_, identity_, "other.test"),
            "the certificate of other.test is not trusted: it is not for other.test but for peer.test");
  EXPECT_THAT(distrust(options_, identity_, "127.0.0.1"), HasSubstr("it is not for 127.0.0.1 but for peer.test"));
}

TEST_F(TlsEngineTest, AnUnknownAuthorityIsNamedSo) {
  const TestAuthority stranger(folder_.path().string(), "stranger");
  EXPECT_THAT(distrust(options_, stranger.issue("strange")), HasSubstr("unknown authority (/CN=stranger)"));
  TlsOptions system;
  EXPECT_THAT(distrust(system, identity_), HasSubstr("unknown authority (/CN=authority)"));
}

TEST_F(TlsEngineTest, NamesOfAllKindsAreTrusted) {
  const auto many = authority_.issue("many", {"DNS:a.test, DNS:*.b.test, IP:127.0.0.1, IP:::1", -1, 1});
  for (const char* name : {"a.test", "A.TEST", "x.b.test", "127.0.0.1", "::1"}) {
    EXPECT_EQ(distrust(options_, many, name), "") << name;
  }
  for (const char* name : {"b.test", "x.y.b.test", "127.0.0.2"}) {
    EXPECT_NE(distrust(options_, many, name), "") << name;
  }
}

TEST_F(TlsEngineTest, NothingIsAskedWithoutVerification) {
  options_.verify = false;
  const TestAuthority stranger(folder_.path().string(), "stranger");
  EXPECT_EQ(distrust(options_, stranger.issue("strange", {"DNS:x", -10, -5}), "other.test"), "");
}

TEST_F(TlsEngineTest, Pins) {
  options_.spki_pins = {CertificateDigest{}, identity_.public_key};
  EXPECT_EQ(distrust(options_, identity_), "");
  options_.spki_pins = {authority_.own().public_key};
  EXPECT_EQ(distrust(options_, identity_), "");
  options_.spki_pins = {CertificateDigest{}};
  EXPECT_THAT(distrust(options_, identity_), HasSubstr("its public key is not a pinned one; SHA-256 of it is "));
  // A pin is besides verification, not in its place.
  options_.spki_pins = {identity_.public_key};
  EXPECT_THAT(distrust(options_, identity_, "other.test"), HasSubstr("it is not for other.test"));
}

TEST_F(TlsEngineTest, APinOfTheChainProvesNothingWithoutVerification) {
  options_.verify = false;
  options_.spki_pins = {identity_.public_key};
  EXPECT_EQ(distrust(options_, identity_), "");
  options_.spki_pins = {authority_.own().public_key};
  EXPECT_THAT(distrust(options_, identity_), HasSubstr("not a pinned one"));
}

TEST_F(TlsEngineTest, AFingerprintIsThatOfTheCertificate) {
  options_.verify = false;
  options_.fingerprint = identity_.fingerprint;
  EXPECT_EQ(distrust(options_, identity_), "");
  EXPECT_THAT(distrust(options_, authority_.issue("another")), HasSubstr("does not have the fingerprint asked for"));
}

TEST_F(TlsEngineTest, ClientsMayHaveToShowACertificate) {
  server_context_ = server_context(identity_, authority_.path());
  Side without = client();
  Side there = server();
  continue_handshake(without, there);
  EXPECT_EQ(there.step, Step::failed);
  without.read_from(there);
  EXPECT_EQ(without.step, Step::failed);
  EXPECT_THAT(without.engine->error().detail, HasSubstr("certificate required"));

  const Identity own = authority_.issue("client", {"", -1, 1});
  options_.client_cert = own.certificate;
  options_.client_key = own.key;
  client_context_ = TlsContext::client(options_).value();
  Side with = client();
  Side again = server();
  continue_handshake(with, again);
  EXPECT_EQ(again.step, Step::done);
  EXPECT_EQ(again.engine->peer_fingerprint(), own.fingerprint);
}

TEST_F(TlsEngineTest, ANameIsNeeded) {
  EXPECT_EQ(TlsEngine::client(client_context_, "", "p").error().code, Errc::tls_failed);
  options_.verify = false;
  EXPECT_TRUE(TlsEngine::client(TlsContext::client(options_).value(), "", "p"));
}

}  // namespace
}  // namespace peercore::net::testing
