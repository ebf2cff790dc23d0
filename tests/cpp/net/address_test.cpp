#include "peercore/net/address.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <netinet/in.h>

#include "base/platform/linux_only.hpp"

namespace peercore::net::testing {
namespace {

using ::testing::ElementsAre;

std::string shown(std::string_view host) {
  const auto address = Address::numeric(host, 80);
  return address ? address->text() : "a name";
}

TEST(Address, NumericHostsAreRecognised) {
  EXPECT_EQ(shown("127.0.0.1"), "127.0.0.1:80");
  EXPECT_EQ(shown("::1"), "[::1]:80");
  EXPECT_EQ(shown("2001:DB8::0:1"), "[2001:db8::1]:80");
  EXPECT_EQ(shown("fe80::1%7"), "[fe80::1%7]:80");
  EXPECT_EQ(Address::numeric("127.0.0.1", 80)->family(), AF_INET);
  EXPECT_EQ(Address::numeric("::1", 80)->family(), AF_INET6);
}

TEST(Address, NamesAreNot) {
  for (const char* name : {"", "localhost", "127.1", "1.2.3.4.5", "[::1]", "::1%", "::1%no-such-device", "::g"}) {
    EXPECT_EQ(shown(name), "a name") << name;
  }
  EXPECT_EQ(shown(std::string_view("127.0.0.1\0.evil", 15)), "a name");
}

TEST(Address, UnixSockets) {
  EXPECT_EQ(Address::unix_socket("/run/peer.sock").value().text(), "/run/peer.sock");
  EXPECT_EQ(Address::unix_socket(std::string(107, 'x')).value().text(), std::string(107, 'x'));
  for (const std::string& bad : {std::string(), std::string(108, 'x'), std::string("a\0b", 3)}) {
    EXPECT_EQ(Address::unix_socket(bad).error().code, Errc::invalid_argument);
  }
}

TEST(Address, OnlyTheLinuxBuildHasAbstractNames) {
  const auto address = Address::unix_socket(std::string_view("\0name", 5));
  if (platform::is_posix_build()) {
    EXPECT_TRUE(address.error().detail.starts_with("abstract Unix sockets are not available"));
    EXPECT_FALSE(Address::numeric("127.0.0.1", 80)->shortcut());
  } else {
    EXPECT_EQ(address.value().text(), "@name");
  }
}

TEST(Address, ComparesByValue) {
  EXPECT_EQ(Address::numeric("::1", 80), Address::numeric("0:0::1", 80));
  EXPECT_FALSE(Address::numeric("::1", 80) == Address::numeric("::1", 81));
  EXPECT_FALSE(Address::numeric("127.0.0.1", 80) == Address::numeric("::1", 80));
}

TEST(Address, ThoseOfThisMachineAloneHaveAShortcut) {
  LINUX_ONLY("A link over shared memory");
  const auto shortcut = [](const char* host) {
    const auto found = Address::numeric(host, 80)->shortcut();
    return found ? found->text() : "";
  };
  EXPECT_EQ(shortcut("127.0.0.1"), "@peercore 127.0.0.1:80");
  EXPECT_EQ(shortcut("127.255.0.7"), "@peercore 127.255.0.7:80");
  EXPECT_EQ(shortcut("::1"), "@peercore [::1]:80");
  for (const char* const other : {"0.0.0.0", "10.0.0.1", "128.0.0.1", "::", "::2", "fe80::1"}) {
    EXPECT_EQ(shortcut(other), "") << other;
  }
  EXPECT_FALSE(Address::unix_socket("/a").value().shortcut());
}

std::vector<std::string> order(const std::vector<std::string>& hosts, std::size_t rotation = 0) {
  std::vector<Address> addresses;
  for (const std::string& host : hosts) {
    addresses.push_back(*Address::numeric(host, 1));
  }
  std::vector<std::string> shown_in_order;
  for (const Address& address : interleave_families(addresses, rotation)) {
    const std::string text = address.text();
    shown_in_order.push_back(text.substr(0, text.rfind(':')));
  }
  return shown_in_order;
}

TEST(InterleaveFamilies, ARotationKeepsThePreferredFamilyFirst) {
  EXPECT_THAT(order({"::1", "0.0.0.1"}, 1), ElementsAre("[::1]", "0.0.0.1"));
  EXPECT_THAT(order({"::1", "0.0.0.1", "::2", "0.0.0.2", "::3"}, 5),
              ElementsAre("[::3]", "0.0.0.2", "[::1]", "0.0.0.1", "[::2]"));
  EXPECT_THAT(order({}, 1), ElementsAre());
}

TEST(InterleaveFamilies, TheFamilyOfTheFirstBegins) {
  EXPECT_THAT(order({"::1", "::2", "::3", "0.0.0.1", "0.0.0.2"}),
              ElementsAre("[::1]", "0.0.0.1", "[::2]", "0.0.0.2", "[::3]"));
  EXPECT_THAT(order({"0.0.0.1", "::1", "::2"}), ElementsAre("0.0.0.1", "[::1]", "[::2]"));
  EXPECT_THAT(order({"0.0.0.1", "0.0.0.2"}), ElementsAre("0.0.0.1", "0.0.0.2"));
  EXPECT_THAT(order({}), ElementsAre());
}

}  // namespace
}  // namespace peercore::net::testing
