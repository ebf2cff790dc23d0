#include "peercore/node/endpoint.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>

namespace peercore::node {
namespace {

using ::testing::HasSubstr;

TEST(EndpointTest, ReadsWhatItWrites) {
  for (const char* text :
       {"tcp://127.0.0.1:7400", "tcp://node.example:0", "tcp://[::1]:65535", "tcp://[fe80::1%25250]:80",
        "tls://node.example:443", "unix:///run/a node", "relay://relay.example:7400", "relay:///run/relay"}) {
    const auto endpoint = Endpoint::parse(text);
    ASSERT_TRUE(endpoint) << endpoint.error().message();
    EXPECT_EQ(endpoint.value().text(), text);
  }
}

TEST(EndpointTest, KnowsItsParts) {
  EXPECT_EQ(Endpoint::parse("TLS://Node.Example:443").value(), (Endpoint{"node.example", 443, {}, true}));
  EXPECT_EQ(Endpoint::parse("tcp://[fe80::1%2]:80").value(), (Endpoint{"fe80::1%2", 80, {}}));
  EXPECT_EQ(Endpoint::parse("unix:///run/node.sock").value(), (Endpoint{{}, 0, "/run/node.sock"}));
}

TEST(EndpointTest, SaysWhatIsWrong) {
  const auto reason = [](std::string_view text) {
    const auto endpoint = Endpoint::parse(text);
    EXPECT_FALSE(endpoint) << text;
    return endpoint ? std::string() : endpoint.error().detail;
  };
  EXPECT_THAT(reason(""), HasSubstr("expected the scheme tcp://"));
  EXPECT_THAT(reason("http://host:80"), HasSubstr("expected the scheme tcp://"));
  EXPECT_THAT(reason("unix://node.sock"), HasSubstr("absolute"));
  for (const char* text :
       {"tcp://host", "tcp://host:", "tcp://host:65536", "tcp://host:-1", "tcp://host:80/", "tls://host"}) {
    EXPECT_THAT(reason(text), HasSubstr("port")) << text;
  }
  for (const char* text :
       {"tcp://:80", "tcp://::1:80", "tcp://[::1:80", "tcp://a b:80", "tcp://[]:80", "tcp://me@h:80"}) {
    EXPECT_THAT(reason(text), HasSubstr("host")) << text;
  }
}

TEST(EndpointTest, ListensOnAddressesOnly) {
  EXPECT_EQ(Endpoint::parse("tcp://localhost:80").value().address().value().text(), "127.0.0.1:80");
  EXPECT_EQ(Endpoint::parse("tcp://[::]:80").value().address().value().text(), "[::]:80");
  EXPECT_EQ(Endpoint::parse("unix:///run/x").value().address().value().text(), "/run/x");
  for (const char* text : {"tcp://node.example:80", "relay://127.0.0.1:80"}) {
    EXPECT_EQ(Endpoint::parse(text).value().address().error().code, Errc::invalid_argument) << text;
  }
}

TEST(EndpointTest, OfABoundSocket) {
  for (const char* text : {"tcp://127.0.0.1:7400", "tcp://[::1]:7400", "unix:///run/node.sock"}) {
    EXPECT_EQ(Endpoint::of(Endpoint::parse(text).value().address().value()).text(), text);
  }
  const auto bound = Endpoint::parse("tls://127.0.0.1:7400").value().address().value();
  EXPECT_EQ(Endpoint::of(bound, true).text(), "tls://127.0.0.1:7400");
}

}  // namespace
}  // namespace peercore::node
