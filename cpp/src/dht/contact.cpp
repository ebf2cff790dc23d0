#include "peercore/dht/contact.hpp"

#include <arpa/inet.h>

#include <algorithm>
#include <bit>
#include <charconv>

namespace peercore::dht {
namespace {

constexpr std::size_t kV4At = 12;
constexpr std::array<std::uint8_t, 16> kLoopback6{0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1};

Endpoint first_bytes(const Endpoint& endpoint, std::size_t count) noexcept {
  Endpoint prefix;
  std::copy_n(endpoint.ip.begin(), count, prefix.ip.begin());
  return prefix;
}

}  // namespace

std::size_t shared_prefix(const Id& one, const Id& other) noexcept {
  for (std::size_t i = 0; i < one.size(); ++i) {
    if (one[i] != other[i]) {
      return 8 * i + static_cast<std::size_t>(std::countl_zero(static_cast<std::uint8_t>(one[i] ^ other[i])));
    }
  }
  return kIdBits;
}

std::optional<Endpoint> Endpoint::parse(std::string_view host, std::uint16_t port) noexcept {
  std::array<char, INET6_ADDRSTRLEN> text{};
  if (host.size() >= text.size() || host.find('\0') != std::string_view::npos) {
    return std::nullopt;
  }
  std::copy(host.begin(), host.end(), text.begin());
  Endpoint made = v4(0, port);
  if (::inet_pton(AF_INET, text.data(), &made.ip[kV4At]) == 1 ||
      ::inet_pton(AF_INET6, text.data(), made.ip.data()) == 1) {
    return made;
  }
  return std::nullopt;
}

Endpoint Endpoint::v4(std::uint32_t address, std::uint16_t port) noexcept {
  Endpoint made{{0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xFF, 0xFF}, port};
  address = htonl(address);
  std::memcpy(&made.ip[kV4At], &address, sizeof address);
  return made;
}

std::string Endpoint::host() const {
  std::array<char, INET6_ADDRSTRLEN> text{};
  if (!is_v4()) {
    return ::inet_ntop(AF_INET6, ip.data(), text.data(), text.size());
  }
  char* at = text.data();  // inet_ntop goes through sprintf, twenty times for a response
  for (std::size_t i = kV4At; i < ip.size(); ++i) {
    at = std::to_chars(at, at + 3, ip[i]).ptr;
    *at++ = '.';
  }
  return {text.data(), at - 1};
}

bool Endpoint::is_v4() const noexcept { return std::memcmp(ip.data(), v4(0, 0).ip.data(), kV4At) == 0; }

bool Endpoint::is_loopback() const noexcept { return is_v4() ? ip[kV4At] == 127 : ip == kLoopback6; }

bool Endpoint::is_unicast() const noexcept {
  return port != 0 && (is_v4() ? ip[kV4At] != 0 && ip[kV4At] < 224 : ip[0] != 0xFF && ip != Endpoint{}.ip);
}

bool Endpoint::is_public() const noexcept {
  if (!is_unicast() || is_loopback()) {
    return false;
  }
  if (!is_v4()) {
    return (ip[0] & 0xFE) != 0xFC && (ip[0] != 0xFE || (ip[1] & 0xC0) != 0x80);
  }
  const unsigned first = ip[kV4At], second = ip[kV4At + 1];
  return !(first == 10 || (first == 172 && second / 16 == 1) || (first == 192 && second == 168) ||
           (first == 169 && second == 254) || (first == 100 && second / 64 == 1));
}

Endpoint Endpoint::address() const noexcept { return first_bytes(*this, !is_v4() && is_public() ? 8 : 16); }

Endpoint Endpoint::subnet() const noexcept { return first_bytes(*this, is_v4() ? 15 : 6); }

}  // namespace peercore::dht
