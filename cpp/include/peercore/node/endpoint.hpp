#pragma once

#include <cstdint>
#include <string>
#include <string_view>

#include "peercore/base/result.hpp"
#include "peercore/net/address.hpp"

namespace peercore::node {

/// A node's address: "tcp://host:port", "tls://host:port" or "unix:///path"; or a relay's: "relay://host:port" or
/// "relay:///path".
///
/// TLS is for networks that pass nothing else. The link's handshake authenticates the peer, so certificates are not
/// checked.
struct Endpoint {
  std::string host;  ///< a name or an address, IPv6 without brackets; empty for a Unix socket
  std::uint16_t port = 0;
  std::string path;  ///< of a Unix socket; empty for TCP
  bool tls = false;
  bool relay = false;  ///< reached by sending `relay_request` first
  std::string url{};   ///< the whole address if its scheme is another; then only `relay` may be set too

  /// Errc::invalid_argument with the text and the reason.
  [[nodiscard]] static Result<Endpoint> parse(std::string_view text);
  /// As `parse`, and takes an address of another scheme as it is.
  [[nodiscard]] static Result<Endpoint> parse_any(std::string_view text);
  [[nodiscard]] static Endpoint of(const net::Address& bound, bool tls = false);

  /// As `parse` reads it.
  [[nodiscard]] std::string text() const;
  /// Such as "tcp".
  [[nodiscard]] std::string scheme() const;
  /// The address to listen on. Errc::invalid_argument for a relay, or a host name other than "localhost".
  [[nodiscard]] Result<net::Address> address() const;

  friend bool operator==(const Endpoint&, const Endpoint&) = default;
};

}  // namespace peercore::node
