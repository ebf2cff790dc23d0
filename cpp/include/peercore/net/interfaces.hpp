#pragma once

#include <optional>
#include <string>
#include <vector>

namespace peercore::net {

/// One IP address of a network device.
struct InterfaceAddress {
  std::string device;
  std::string address;  ///< 4 or 16 bytes in network order
  std::string netmask;  ///< as long as `address`
  bool is_running = false;
};

/// The host's addresses now, in the system's order. Nothing, with `errno`, on failure. Thread-safe.
[[nodiscard]] std::optional<std::vector<InterfaceAddress>> interface_addresses();

}  // namespace peercore::net
