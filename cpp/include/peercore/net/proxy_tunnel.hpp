#pragma once

#include <cstdint>
#include <string>
#include <string_view>

#include "peercore/base/result.hpp"
#include "peercore/net/byte_stream.hpp"
#include "peercore/wire/http/response_parser.hpp"

namespace peercore::net {

/// A forward proxy that takes HTTP without TLS.
struct HttpProxy {
  std::string host;  ///< a name or an address, IPv6 without brackets
  std::uint16_t port = 0;
  std::string authorization;  ///< the value of Proxy-Authorization, or empty; a secret
  std::string user_agent;     ///< for CONNECT, which some proxies refuse without one

  /// "host:port", as errors name it.
  [[nodiscard]] std::string text() const;
};

/// Why a connection got no further than its proxy. Nothing has reached the server behind it.
struct ProxyFailure {
  std::string address;  ///< `HttpProxy::text`
  int status = 0;       ///< of the response that refused a CONNECT; 0 if there was none
  std::string reason{};
  std::string fields{};  ///< as in `HttpResponse::fields`
};

/// Asks a proxy for a tunnel with CONNECT (RFC 9110 §9.3.6), on a connection to that proxy.
///
/// The client must speak first in the tunnel, as in TLS, because bytes that arrive with the response are dropped.
/// Not thread-safe. The stream outlives it.
class ProxyTunnel {
 public:
  enum class Progress : std::uint8_t {
    writing,  ///< call `step` again when the stream is writable
    reading,  ///< call `step` again when it is readable
    open,
  };

  /// `authority` is the server's "host:port". Both it and the proxy's credentials must be valid in a header.
  ProxyTunnel(ByteStream& stream, const HttpProxy& proxy, std::string_view authority);

  /// Errors: `connect_failed` if the proxy refuses, `connection_lost`, `http_malformed` and `http_too_large`. Their
  /// texts name the proxy's address, but never its credentials.
  [[nodiscard]] Result<Progress> step();

  /// Describes the error of `step`.
  [[nodiscard]] const ProxyFailure& failure() const noexcept { return failure_; }

 private:
  [[nodiscard]] Result<Progress> read_response();
  [[nodiscard]] Result<Progress> on_head(const wire::http::ResponseHead& head);
  [[nodiscard]] Error failed(Errc code, const std::string& reason) const;

  ByteStream& stream_;
  std::string authority_;
  std::string unsent_;    ///< the rest of the request
  std::string unparsed_;  ///< bounded by the parser's limit on a head
  wire::http::ResponseParser parser_;
  ProxyFailure failure_;
};

}  // namespace peercore::net
