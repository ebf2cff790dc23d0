#include "peercore/net/interfaces.hpp"

#include <gtest/gtest.h>

#include <algorithm>
#include <string>

namespace peercore::net::testing {
namespace {

TEST(Interfaces, IncludeLoopbackWithItsNetmask) {
  const auto all = interface_addresses().value_or(std::vector<InterfaceAddress>{});
  const auto loopback = std::ranges::find(all, std::string("\x7f\0\0\1", 4), &InterfaceAddress::address);
  ASSERT_NE(loopback, all.end());
  EXPECT_TRUE(loopback->device.starts_with("lo"));
  EXPECT_EQ(loopback->netmask, std::string("\xff\0\0\0", 4));
  EXPECT_TRUE(loopback->is_running);
  for (const InterfaceAddress& each : all) {
    EXPECT_EQ(each.address.size(), each.netmask.size());
  }
}

}  // namespace
}  // namespace peercore::net::testing
