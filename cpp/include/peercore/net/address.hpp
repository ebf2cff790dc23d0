#pragma once

#include <sys/socket.h>

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "peercore/base/result.hpp"

namespace peercore::net {

/// An IPv4, IPv6 or Unix socket address.
struct Address {
  sockaddr_storage storage{};
  socklen_t size = 0;

  /// Parses an IP address (IPv6 without brackets, optionally scoped: "fe80::1%eth0"); nullopt for a host name.
  [[nodiscard]] static std::optional<Address> numeric(std::string_view host, std::uint16_t port);
  /// A path in the file system, or an abstract name that begins with a zero byte. Errc::invalid_argument: empty or
  /// longer than the system allows (107 bytes).
  [[nodiscard]] static Result<Address> unix_socket(std::string_view path);
  /// `length` must be at most the size of sockaddr_storage.
  [[nodiscard]] static Address copy_of(const sockaddr* from, socklen_t length) noexcept;

  [[nodiscard]] int family() const noexcept { return storage.ss_family; }
  [[nodiscard]] const sockaddr* get() const noexcept { return reinterpret_cast<const sockaddr*>(&storage); }
  /// The abstract Unix socket that mirrors a loopback address (127.0.0.0/8 or ::1); nullopt for other addresses.
  [[nodiscard]] std::optional<Address> shortcut() const;
  /// "127.0.0.1:80", "[::1]:80", the path of a Unix socket ("@name" for an abstract one).
  [[nodiscard]] std::string text() const;

  friend bool operator==(const Address& a, const Address& b) noexcept;
};

/// Alternates the families, starting with the first address's and otherwise keeping the order (RFC 8305 section 4).
/// Each family's addresses are rotated by `rotation` places.
[[nodiscard]] std::vector<Address> interleave_families(const std::vector<Address>& addresses, std::size_t rotation = 0);

}  // namespace peercore::net
