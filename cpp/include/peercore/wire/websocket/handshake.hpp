#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "peercore/base/result.hpp"
#include "peercore/wire/http/field.hpp"
#include "peercore/wire/http/response_parser.hpp"

namespace peercore::wire::websocket {

using Nonce = std::span<const std::uint8_t, 16>;

/// Maximum bytes of the head of a request or response, cookies included.
inline constexpr std::size_t kHandshakeBytes = std::size_t{16} << 10U;

/// Sec-WebSocket-Accept for a key (RFC 6455 §4.2.2).
[[nodiscard]] Result<std::string> accept_token(std::string_view key);

/// The client's half of the opening handshake (RFC 6455 §4.1), HTTP/1.1. One object per connection; not thread-safe.
/// No extension is offered.
class ClientHandshake {
 public:
  /// `nonce`: random bytes, new for every connection.
  explicit ClientHandshake(Nonce nonce);

  /// Appends the request. `headers` are the caller's own; those of the handshake itself are refused, as is whatever
  /// http::append_request_head refuses (`request_refused`). `subprotocols`: in order of preference, each a token.
  [[nodiscard]] Result<void> append_request(std::string& out, std::string_view host, std::string_view target,
                                            std::span<const http::Header> headers = {},
                                            std::span<const std::string> subprotocols = {});

  /// Takes all bytes received so far. Returns the length of the response, 0 while it is incomplete; frames follow.
  /// Errors: `websocket_protocol` for a refusal or a response that does not fit the request; `http_malformed` and
  /// `http_too_large`.
  [[nodiscard]] Result<std::size_t> read(std::string_view input);

  /// Status of the response; 0 before it came.
  [[nodiscard]] int status() const noexcept { return status_; }
  /// Where a refusal redirects to, as the server wrote it; empty for any other response.
  [[nodiscard]] const std::string& location() const noexcept { return location_; }
  /// What the server chose of the subprotocols; empty for none.
  [[nodiscard]] const std::string& subprotocol() const noexcept { return subprotocol_; }

 private:
  [[nodiscard]] Result<void> check(const http::ResponseHead& head);

  std::string key_;
  std::vector<std::string> offered_;
  http::ResponseParser parser_;
  int status_ = 0;
  std::string location_;
  std::string subprotocol_;
};

/// The server's half of the opening handshake (RFC 6455 §4.2). One object per connection; not thread-safe. Extensions
/// are declined. HTTP/1.0 is accepted too, because nginx forwards with it by default.
class ServerHandshake {
 public:
  /// Takes all bytes received so far. Returns the length of the request, 0 while it is incomplete; frames follow.
  /// Errors: `websocket_protocol`, to be answered with `append_refusal(out, refusal_status(), error.message())`.
  [[nodiscard]] Result<std::size_t> read(std::string_view input);

  /// After an error: 400, 426 (no upgrade, or another version) or 431 (beyond `kHandshakeBytes`).
  [[nodiscard]] int refusal_status() const noexcept { return refusal_status_; }
  /// Path and query, in visible ASCII.
  [[nodiscard]] const std::string& target() const noexcept { return target_; }
  /// What the client offers, each a token.
  [[nodiscard]] const std::vector<std::string>& subprotocols() const noexcept { return subprotocols_; }
  /// Whether there is an Origin field, as in every request that a web page makes.
  [[nodiscard]] bool has_origin() const noexcept { return has_origin_; }
  /// The value of the Origin field, in any bytes; empty unless there is exactly one.
  [[nodiscard]] const std::string& origin() const noexcept { return origin_; }
  /// The same for the Host field.
  [[nodiscard]] const std::string& host() const noexcept { return host_; }

  /// Appends the response to a request that was read. It names `subprotocol` if the client offered it.
  void append_acceptance(std::string& out, std::string_view subprotocol) const;

 private:
  [[nodiscard]] Result<void> read_head(std::string_view head);
  [[nodiscard]] Result<void> check(std::span<const http::Header> headers);
  [[nodiscard]] Error refuse(int status, std::string why);

  int refusal_status_ = 400;
  bool has_origin_ = false;
  std::string origin_;
  std::string host_;
  std::string target_;
  std::string accept_;
  std::vector<std::string> subprotocols_;
};

/// Appends a response that refuses a handshake, with `reason` as its text. The connection is to be closed after it.
void append_refusal(std::string& out, int status, std::string_view reason);

}  // namespace peercore::wire::websocket
