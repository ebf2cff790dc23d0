#include "peercore/net/proxy_tunnel.hpp"

#include <gtest/gtest.h>

#include <string>
#include <utility>

#include "net/socket_pair.hpp"
#include "peercore/net/plain_stream.hpp"

namespace peercore::net::testing {
namespace {

class ProxyTunnelTest : public ::testing::Test {
 protected:
  using Progress = ProxyTunnel::Progress;

  SocketPair proxy_;
  PlainStream stream_{SystemCalls::real(), std::move(proxy_.ours)};
  ProxyTunnel tunnel_{stream_, {"::1", 3128, "Basic c2VjcmV0", "agent/1"}, "peer.test:443"};

  Result<Progress> outcome_of(const std::string& response) {
    EXPECT_EQ(tunnel_.step().value(), Progress::reading);
    EXPECT_EQ(proxy_.receive(),
              "CONNECT peer.test:443 HTTP/1.1\r\nHost: peer.test:443\r\nUser-Agent: agent/1\r\n"
              "Proxy-Authorization: Basic c2VjcmV0\r\n\r\n");
    for (const char byte : response.substr(0, response.size() - 1)) {
      proxy_.send({&byte, 1});
      EXPECT_EQ(tunnel_.step().value(), Progress::reading);
    }
    proxy_.send(response.substr(response.size() - 1));
    return tunnel_.step();
  }
};

TEST_F(ProxyTunnelTest, OpensAfterAnyTwoHundredWhateverLengthItDeclares) {
  const auto outcome = outcome_of("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.0 204 Fine\r\nContent-Length: 9\r\n\r\n");
  EXPECT_EQ(outcome.value(), Progress::open);
}

TEST_F(ProxyTunnelTest, ReportsARefusalWithoutWaitingForItsBody) {
  const auto outcome = outcome_of("HTTP/1.1 407 Log in\r\nProxy-Authenticate: Basic\r\nContent-Length: 9\r\n\r\n");
  ASSERT_FALSE(outcome);
  EXPECT_EQ(outcome.error().code, Errc::connect_failed);
  EXPECT_EQ(outcome.error().message(),
            "the proxy at [::1]:3128 opened no tunnel to peer.test:443 (it responded with status 407)");
  EXPECT_EQ(tunnel_.failure().status, 407);
  EXPECT_EQ(tunnel_.failure().reason, "Log in");
  EXPECT_EQ(tunnel_.failure().fields, "Proxy-Authenticate: Basic\r\nContent-Length: 9");
}

TEST_F(ProxyTunnelTest, FailsIfTheProxyClosesHalfway) {
  EXPECT_EQ(outcome_of("HTTP/1.1 200 OK\r\n").value(), Progress::reading);
  proxy_.theirs.reset();
  EXPECT_EQ(tunnel_.step().error().code, Errc::connection_lost);
  EXPECT_EQ(tunnel_.failure().status, 0);
}

TEST_F(ProxyTunnelTest, FailsIfTheResponseIsNotHttp) {
  proxy_.send("SSH-2.0-OpenSSH\r\n");
  EXPECT_EQ(tunnel_.step().error().code, Errc::http_malformed);
}

TEST_F(ProxyTunnelTest, BoundsAnEndlessHead) {
  Result<Progress> outcome = outcome_of("HTTP/1.1 200 OK\r\nVia: ");
  for (int kilobytes = 0; outcome && kilobytes < 2000; ++kilobytes) {
    proxy_.send(std::string(1024, 'x'));
    outcome = tunnel_.step();
  }
  ASSERT_FALSE(outcome);
  EXPECT_EQ(outcome.error().code, Errc::http_too_large);
}

}  // namespace
}  // namespace peercore::net::testing
