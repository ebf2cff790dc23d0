#include "peercore/node/socket_transport.hpp"

#include <gtest/gtest.h>

#include <string>

#include "node/test_nodes.hpp"

namespace peercore::node::testing {
namespace {

class SocketTransportTest : public TwoNodes {};

std::string source(const char* host) { return source_of(*net::Address::numeric(host, 80)); }

TEST(SourceOf, ASourceIsAnAddressOrAnIPv6Network) {
  EXPECT_EQ(source("192.0.2.1"), source("192.0.2.1"));
  EXPECT_NE(source("192.0.2.1"), source("192.0.2.2"));
  EXPECT_EQ(source("::ffff:192.0.2.1"), source("192.0.2.1"));
  EXPECT_EQ(source("2001:db8:0:1::1"), source("2001:db8:0:1::2"));
  EXPECT_NE(source("2001:db8:0:1::1"), source("2001:db8:0:2::1"));
  EXPECT_EQ(source_of(net::Address::unix_socket("/run/x").value()), "");
}

TEST_F(SocketTransportTest, CarriesALinkOverTls) {
  const Endpoint tls = right.listen({"127.0.0.1", 0, {}, true});
  EXPECT_TRUE(tls.text().starts_with("tls://127.0.0.1:")) << tls.text();
  ASSERT_TRUE(dial(left, tls)->ok());
  const std::string payload(3'000'000, 'x');
  left.ask(right.node->id(), payload);
  run_until([&] { return !left.answered.empty(); });
  EXPECT_EQ(left.answered[0].second, payload);
  EXPECT_FALSE(dial(left, {"127.0.0.1", tls.port, {}})->ok()) << "it speaks nothing else";
}

}  // namespace
}  // namespace peercore::node::testing
