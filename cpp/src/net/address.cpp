#include "peercore/net/address.hpp"

#include <arpa/inet.h>
#include <net/if.h>
#include <netinet/in.h>
#include <sys/un.h>

#include <algorithm>
#include <array>
#include <charconv>
#include <cstddef>
#include <cstring>

#include "peercore/base/platform/sockets.hpp"

namespace peercore::net {
namespace {

template <class Sockaddr>
Address wrap(const Sockaddr& from, std::size_t size) noexcept {
  return Address::copy_of(reinterpret_cast<const sockaddr*>(&from), static_cast<socklen_t>(size));
}

// Copied out, to respect strict aliasing.
template <class Sockaddr>
Sockaddr unwrap(const Address& address) noexcept {
  Sockaddr out{};
  std::memcpy(&out, &address.storage, sizeof out);
  return out;
}

std::uint32_t scope_of(const std::string& name) {
  std::uint32_t number = 0;
  const auto [end, error] = std::from_chars(name.data(), name.data() + name.size(), number);
  const bool numeric = error == std::errc() && end == name.data() + name.size();
  return numeric ? number : ::if_nametoindex(name.c_str());
}

std::optional<Address> numeric_v6(const std::string& host, std::uint16_t port) {
  sockaddr_in6 v6{};
  v6.sin6_family = AF_INET6;
  v6.sin6_port = htons(port);
  const std::size_t percent = host.find('%');
  if (::inet_pton(AF_INET6, host.substr(0, percent).c_str(), &v6.sin6_addr) != 1) {
    return std::nullopt;
  }
  if (percent != std::string::npos) {
    v6.sin6_scope_id = scope_of(host.substr(percent + 1));
    if (v6.sin6_scope_id == 0) {
      return std::nullopt;
    }
  }
  return wrap(v6, sizeof v6);
}

std::string text_of(const sockaddr_in6& v6) {
  std::array<char, INET6_ADDRSTRLEN> text{};
  ::inet_ntop(AF_INET6, &v6.sin6_addr, text.data(), text.size());
  const std::string scope = v6.sin6_scope_id == 0 ? "" : "%" + std::to_string(v6.sin6_scope_id);
  return "[" + std::string(text.data()) + scope + "]:" + std::to_string(ntohs(v6.sin6_port));
}

std::string text_of(const sockaddr_un& local, std::size_t size) {
  const std::size_t length = size - std::min(size, offsetof(sockaddr_un, sun_path));
  std::string path(static_cast<const char*>(local.sun_path), length);
  if (!path.empty() && path.front() == '\0' && platform::has_abstract_sockets()) {
    path.front() = '@';
  } else {
    path.erase(std::min(path.find('\0'), path.size()));  // macOS may pad it with zeros
  }
  return path;
}

}  // namespace

std::optional<Address> Address::numeric(std::string_view host, std::uint16_t port) {
  const std::string text(host);
  if (text.find('\0') != std::string::npos) {
    return std::nullopt;
  }
  sockaddr_in v4{};
  v4.sin_family = AF_INET;
  v4.sin_port = htons(port);
  if (::inet_pton(AF_INET, text.c_str(), &v4.sin_addr) == 1) {
    return wrap(v4, sizeof v4);
  }
  return numeric_v6(text, port);
}

Result<Address> Address::unix_socket(std::string_view path) {
  sockaddr_un local{};
  local.sun_family = AF_UNIX;
  if (path.empty() || path.size() >= sizeof local.sun_path) {
    return Error{Errc::invalid_argument, "the path of a Unix socket has 1 to " +
                                             std::to_string(sizeof local.sun_path - 1) + " bytes, not " +
                                             std::to_string(path.size())};
  }
  const bool abstract = path.front() == '\0';
  if (abstract && !platform::has_abstract_sockets()) {
    return Error{Errc::invalid_argument,
                 "abstract Unix sockets are not available in peercore's macOS (POSIX) build: use a path"};
  }
  if (!abstract && path.find('\0') != std::string_view::npos) {
    return Error{Errc::invalid_argument, "the path of a Unix socket contains a zero byte"};
  }
  std::memcpy(static_cast<char*>(local.sun_path), path.data(), path.size());
  // An abstract name ends where the length says, a path with a zero byte.
  return wrap(local, offsetof(sockaddr_un, sun_path) + path.size() + (abstract ? 0 : 1));
}

Address Address::copy_of(const sockaddr* from, socklen_t length) noexcept {
  Address address;
  address.size = std::min<socklen_t>(length, sizeof address.storage);
  std::memcpy(&address.storage, from, address.size);
  return address;
}

std::string Address::text() const {
  switch (family()) {
    case AF_INET: {
      const auto v4 = unwrap<sockaddr_in>(*this);
      std::array<char, INET_ADDRSTRLEN> text{};
      ::inet_ntop(AF_INET, &v4.sin_addr, text.data(), text.size());
      return std::string(text.data()) + ":" + std::to_string(ntohs(v4.sin_port));
    }
    case AF_INET6:
      return text_of(unwrap<sockaddr_in6>(*this));
    case AF_UNIX:
      return text_of(unwrap<sockaddr_un>(*this), size);
    default:
      return "address of family " + std::to_string(family());
  }
}

std::optional<Address> Address::shortcut() const {
  constexpr std::uint32_t kLoopbackNetwork = 127;
  const auto six = unwrap<sockaddr_in6>(*this);
  const bool v4 = family() == AF_INET && ntohl(unwrap<sockaddr_in>(*this).sin_addr.s_addr) >> 24U == kLoopbackNetwork;
  const bool v6 = family() == AF_INET6 && IN6_IS_ADDR_LOOPBACK(&six.sin6_addr);
  if ((!v4 && !v6) || !platform::has_shared_memory_links()) {
    return std::nullopt;
  }
  using namespace std::string_literals;
  return unix_socket("\0peercore "s + text()).value();
}

bool operator==(const Address& a, const Address& b) noexcept {
  return a.size == b.size && std::memcmp(&a.storage, &b.storage, a.size) == 0;
}

std::vector<Address> interleave_families(const std::vector<Address>& addresses, std::size_t rotation) {
  std::vector<Address> first;
  std::vector<Address> second;
  for (const Address& address : addresses) {
    (address.family() == addresses.front().family() ? first : second).push_back(address);
  }
  std::vector<Address> order;
  order.reserve(addresses.size());
  for (std::size_t i = 0; i < std::max(first.size(), second.size()); ++i) {
    if (i < first.size()) {
      order.push_back(first[(i + rotation) % first.size()]);
    }
    if (i < second.size()) {
      order.push_back(second[(i + rotation) % second.size()]);
    }
  }
  return order;
}

}  // namespace peercore::net
