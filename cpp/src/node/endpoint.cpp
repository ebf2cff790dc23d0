#include "peercore/node/endpoint.hpp"

#include "peercore/wire/http/url.hpp"

namespace peercore::node {
namespace {

constexpr std::string_view kTcpPrefix = "tcp://";
constexpr std::string_view kTlsPrefix = "tls://";
constexpr std::string_view kUnixPrefix = "unix://";
constexpr std::string_view kRelayPrefix = "relay://";

Error refuse(std::string_view text, std::string_view reason) {
  return {Errc::invalid_argument, "\"" + std::string(text) + "\" is not a node address: " + std::string(reason)};
}

bool is_native(std::string_view prefix) noexcept {
  return prefix == kTcpPrefix || prefix == kTlsPrefix || prefix == kUnixPrefix || prefix == kRelayPrefix;
}

}  // namespace

Result<Endpoint> Endpoint::parse(std::string_view text) {
  const std::string scheme = wire::http::scheme_of(text) + "://";
  if (!is_native(scheme)) {
    return refuse(text, "expected the scheme tcp://, tls://, unix:// or relay://");
  }
  const std::string_view rest = text.substr(scheme.size());
  const bool relay = scheme == kRelayPrefix;
  if (scheme == kUnixPrefix || (relay && rest.starts_with('/'))) {
    if (!rest.starts_with('/')) {
      return refuse(text, "the path of a Unix socket must be absolute (unix:///run/node.sock)");
    }
    return Endpoint{{}, 0, std::string(rest), false, relay};
  }
  std::string_view path;
  const auto url = wire::http::parse_any_url(text, path);
  if (!url || !url.value().has_port || !url.value().userinfo.empty() || !path.empty()) {
    return refuse(text, "expected only a host (an IPv6 address in brackets) and a port from 0 to 65535");
  }
  return Endpoint{url.value().host, url.value().port, {}, scheme == kTlsPrefix, relay};
}

Result<Endpoint> Endpoint::parse_any(std::string_view text) {
  const std::string scheme = wire::http::scheme_of(text);
  if (scheme.empty() || is_native(scheme + "://")) {
    return parse(text);
  }
  Endpoint other;
  other.url = text;
  other.relay = scheme == "relay+ws" || scheme == "relay+wss";
  return other;
}

Endpoint Endpoint::of(const net::Address& bound, bool tls) {
  const std::string text = bound.text();
  if (bound.family() == AF_UNIX) {
    return {{}, 0, text};
  }
  const std::size_t colon = text.rfind(':');
  const std::string host = text.starts_with('[') ? text.substr(1, colon - 2) : text.substr(0, colon);
  return {host, static_cast<std::uint16_t>(std::stoul(text.substr(colon + 1))), {}, tls};
}

std::string Endpoint::scheme() const { return wire::http::scheme_of(text()); }

std::string Endpoint::text() const {
  if (!url.empty()) {
    return url;
  }
  if (!path.empty()) {
    return std::string(relay ? kRelayPrefix : kUnixPrefix) + path;
  }
  return std::string(relay ? kRelayPrefix : (tls ? kTlsPrefix : kTcpPrefix)) + wire::http::host_text(host) + ":" +
         std::to_string(port);
}

Result<net::Address> Endpoint::address() const {
  if (relay) {
    return refuse(text(), "cannot listen on a relay; listen locally and give the relay that address");
  }
  if (!path.empty()) {
    return net::Address::unix_socket(path);
  }
  const auto found = net::Address::numeric(host == "localhost" ? "127.0.0.1" : host, port);
  if (!found) {
    return refuse(text(), "a node listens on an IP address, such as 127.0.0.1 or 0.0.0.0, or on localhost");
  }
  return *found;
}

}  // namespace peercore::node
