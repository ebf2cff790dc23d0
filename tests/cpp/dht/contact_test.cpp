#include "peercore/dht/contact.hpp"

#include <gtest/gtest.h>

#include "dht/network.hpp"

namespace peercore::dht::testing {
namespace {

Endpoint host_at(std::string_view host) { return Endpoint::parse(host, 1).value(); }

TEST(Endpoint, AMappedAddressIsItsIpv4Address) {
  EXPECT_EQ(host_at("::ffff:1.2.3.255"), host_at("1.2.3.255"));
  EXPECT_EQ(host_at("::ffff:1.2.3.255").host(), "1.2.3.255");
  EXPECT_EQ(host_at("2001:DB8:0::1").host(), "2001:db8::1");
  EXPECT_FALSE(Endpoint::parse("localhost", 1));
  EXPECT_FALSE(Endpoint::parse(std::string_view("1.2.3.4\0x", 9), 1));
}

TEST(Endpoint, KnowsWhichAddressesArePublic) {
  for (const char* host :
       {"127.9.9.9", "10.0.0.1", "172.31.0.1", "192.168.1.1", "100.64.0.1", "::1", "fd00::1", "fe80::1"}) {
    EXPECT_TRUE(host_at(host).is_unicast() && !host_at(host).is_public()) << host;
  }
  for (const char* host : {"172.32.0.1", "192.0.2.1", "100.128.0.1", "2001:db8::1"}) {
    EXPECT_TRUE(host_at(host).is_public()) << host;
  }
  for (const char* host : {"0.0.0.0", "224.0.0.251", "255.255.255.255", "::", "ff02::fb"}) {
    EXPECT_FALSE(host_at(host).is_unicast()) << host;
  }
  EXPECT_EQ(host_at("2001:db8::1").address(), host_at("2001:db8::2").address());
}

}  // namespace
}  // namespace peercore::dht::testing
