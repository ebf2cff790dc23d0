#pragma once

#include <array>
#include <compare>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <optional>
#include <string>
#include <string_view>

#include "peercore/base/clock.hpp"

namespace peercore::dht {

/// A node id or a key, most significant byte first. The distance between two is their XOR.
using Id = std::array<std::uint8_t, 20>;
inline constexpr std::size_t kIdBits = 160;

/// Bit 0 is the most significant.
[[nodiscard]] inline bool bit(const Id& id, std::size_t index) noexcept {
  return (id[index / 8] & (0x80U >> (index % 8))) != 0;
}
/// The number of leading bits that are equal.
[[nodiscard]] std::size_t shared_prefix(const Id& one, const Id& other) noexcept;
/// Whether `one` is strictly closer to `target` than `other` is.
[[nodiscard]] inline bool closer(const Id& one, const Id& other, const Id& target) noexcept {
  for (std::size_t i = 0; i < one.size(); ++i) {
    if (one[i] != other[i]) {
      return (one[i] ^ target[i]) < (other[i] ^ target[i]);
    }
  }
  return false;
}

/// A UDP address. IPv4 is kept in its IPv6-mapped form (RFC 4291). The default value stands for "none".
struct Endpoint {
  std::array<std::uint8_t, 16> ip{};
  std::uint16_t port = 0;

  /// nullopt unless `host` is an IP address without brackets or zone.
  [[nodiscard]] static std::optional<Endpoint> parse(std::string_view host, std::uint16_t port) noexcept;
  [[nodiscard]] static Endpoint v4(std::uint32_t address, std::uint16_t port) noexcept;

  [[nodiscard]] std::string host() const;
  [[nodiscard]] bool is_v4() const noexcept;
  [[nodiscard]] bool is_loopback() const noexcept;
  /// Not unspecified, multicast or broadcast, and with a port.
  [[nodiscard]] bool is_unicast() const noexcept;
  /// Unicast, and not loopback, link-local or private (RFC 1918, 4193, 6598).
  [[nodiscard]] bool is_public() const noexcept;
  /// What one party is assumed to hold: an IPv4 address, or a public IPv6 /64. Its port is 0.
  [[nodiscard]] Endpoint address() const noexcept;
  /// The IPv4 /24 or IPv6 /48. Its port is 0.
  [[nodiscard]] Endpoint subnet() const noexcept;

  friend bool operator==(const Endpoint& one, const Endpoint& other) noexcept {
    return one.port == other.port && std::memcmp(one.ip.data(), other.ip.data(), one.ip.size()) == 0;
  }
  friend std::strong_ordering operator<=>(const Endpoint&, const Endpoint&) = default;
};

struct Contact {
  Id id{};
  Endpoint endpoint;

  friend bool operator==(const Contact&, const Contact&) = default;
};

/// One reading of both clocks. Only the expiry of signed records uses the wall clock.
struct Time {
  Seconds monotonic{0};
  Seconds wall{0};
};

}  // namespace peercore::dht
