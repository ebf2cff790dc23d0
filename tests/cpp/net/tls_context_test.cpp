#include "peercore/net/tls_context.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <openssl/ssl.h>

#include <fstream>
#include <string>
#include <thread>
#include <vector>

#include "net/test_authority.hpp"
#include "storage/temporary_folder.hpp"

namespace peercore::net::testing {
namespace {

using storage::testing::TemporaryFolder;
using ::testing::HasSubstr;

class TlsContextTest : public ::testing::Test {
 protected:
  TemporaryFolder folder_;
  TestAuthority authority_{folder_.path().string(), "authority"};

  static std::string refusal(const TlsOptions& options) {
    const auto made = TlsContext::client(options);
    EXPECT_EQ(made.error().code, Errc::invalid_config);
    return made.error().detail;
  }
};

TEST_F(TlsContextTest, FilesThatAreNotThereAreNamed) {
  TlsOptions options;
  options.ca_file = folder_.file("none.pem");
  EXPECT_EQ(refusal(options), "certificate authorities '" + options.ca_file + "': No such file or directory");
  options.ca_file = authority_.path();
  options.client_cert = folder_.file("no-client.pem");
  EXPECT_EQ(refusal(options), "certificate '" + options.client_cert + "': No such file or directory");
}

TEST_F(TlsContextTest, FilesThatAreNotPemAreNamed) {
  TlsOptions options;
  options.ca_file = folder_.file("rubbish.pem");
  std::ofstream(options.ca_file) << "not a certificate";
  EXPECT_THAT(refusal(options), HasSubstr("rubbish.pem': "));
}

TEST_F(TlsContextTest, AKeyHasToBelongToItsCertificate) {
  TlsOptions options;
  options.ca_file = authority_.path();
  options.client_cert = authority_.issue("one").certificate;
  options.client_key = authority_.issue("two").key;
  EXPECT_THAT(refusal(options), HasSubstr("key values mismatch"));
  options.client_key.clear();
  EXPECT_THAT(refusal(options), HasSubstr("key '" + options.client_cert));
}

TEST_F(TlsContextTest, AnAlpnNameHasToFit) {
  TlsOptions options;
  options.alpn = {std::string(256, 'x')};
  EXPECT_EQ(refusal(options), "an ALPN name has 1 to 255 bytes");
  options.alpn = {};
  EXPECT_TRUE(TlsContext::client(options));
}

TEST_F(TlsContextTest, AServerNeedsTheFilesThatItNames) {
  EXPECT_EQ(TlsContext::server({folder_.file("none.pem"), {}, {}, {}}).error().code, Errc::invalid_config);
  EXPECT_TRUE(TlsContext::server({})) << "one made for the occasion";
  const Identity identity = authority_.issue("peer");
  EXPECT_FALSE(TlsContext::server({identity.certificate, identity.key, folder_.file("none.pem"), {}}));
  const auto server = TlsContext::server({identity.certificate, identity.key, {}, {}});
  EXPECT_TRUE(server.value()->is_server());
}

TEST_F(TlsContextTest, ContextsShareTheCertificatesOfAFileButNoSessions) {
  TlsOptions options;
  options.ca_file = authority_.path();
  const auto first = TlsContext::client(options).value();
  const auto second = TlsContext::client(options).value();
  EXPECT_EQ(SSL_CTX_get_cert_store(first->native()), SSL_CTX_get_cert_store(second->native()));
  SSL_SESSION* const session = SSL_SESSION_new();
  first->keep_session("peer", session);
  SSL_SESSION_free(session);
  EXPECT_EQ(second->session_count(), 0U);
}

TEST_F(TlsContextTest, SessionsAreBounded) {
  const auto context = TlsContext::client().value();
  SSL_SESSION* const session = SSL_SESSION_new();
  for (std::size_t i = 0; i < TlsContext::kSessionsPerPeer + 3; ++i) {
    context->keep_session("one", session);
  }
  EXPECT_EQ(context->session_count(), TlsContext::kSessionsPerPeer);
  for (std::size_t i = 0; i < TlsContext::kSessionPeers + 3; ++i) {
    context->keep_session("peer " + std::to_string(i), session);
  }
  EXPECT_EQ(context->session_count(), TlsContext::kSessionPeers);
  SSL_SESSION_free(session);
}

TEST_F(TlsContextTest, ThreadsMayShareOne) {
  const auto context = TlsContext::client().value();
  std::vector<std::thread> threads;
  for (int t = 0; t < 4; ++t) {
    threads.emplace_back([&context, t] {
      SSL* const connection = SSL_new(context->native());
      SSL_SESSION* const session = SSL_SESSION_new();
      for (int i = 0; i < 1000; ++i) {
        const std::string peer = "peer " + std::to_string((t + i) % 5);
        context->keep_session(peer, session);
        context->offer_session(peer, connection);
      }
      SSL_SESSION_free(session);
      SSL_free(connection);
    });
  }
  for (std::thread& thread : threads) {
    thread.join();
  }
  EXPECT_LE(context->session_count(), 5 * TlsContext::kSessionsPerPeer);
}

}  // namespace
}  // namespace peercore::net::testing
