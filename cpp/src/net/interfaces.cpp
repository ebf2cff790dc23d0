#include "peercore/net/interfaces.hpp"

#include <ifaddrs.h>
#include <net/if.h>
#include <netinet/in.h>

#include <cstddef>
#include <memory>

namespace peercore::net {
namespace {

// The family is passed separately, because macOS leaves that of a netmask unset.
std::string packed_ip(const sockaddr* address, bool ipv6) {
  const char* const bytes = reinterpret_cast<const char*>(address);
  return ipv6 ? std::string(bytes + offsetof(sockaddr_in6, sin6_addr), sizeof(in6_addr))
              : std::string(bytes + offsetof(sockaddr_in, sin_addr), sizeof(in_addr));
}

}  // namespace

std::optional<std::vector<InterfaceAddress>> interface_addresses() {
  ifaddrs* first = nullptr;
  if (::getifaddrs(&first) != 0) {
    return std::nullopt;
  }
  const std::unique_ptr<ifaddrs, void (*)(ifaddrs*)> owner(first, &::freeifaddrs);
  std::vector<InterfaceAddress> found;
  for (const ifaddrs* each = first; each != nullptr; each = each->ifa_next) {
    const int family = each->ifa_addr != nullptr ? each->ifa_addr->sa_family : AF_UNSPEC;
    if (family != AF_INET && family != AF_INET6) {
      continue;
    }
    const std::string address = packed_ip(each->ifa_addr, family == AF_INET6);
    const std::string netmask = each->ifa_netmask != nullptr ? packed_ip(each->ifa_netmask, family == AF_INET6)
                                                             : std::string(address.size(), '\xff');
    found.push_back({each->ifa_name, address, netmask, (each->ifa_flags & IFF_RUNNING) != 0});
  }
  return found;
}

}  // namespace peercore::net
