#pragma once

#include <cstdint>
#include <string>
#include <string_view>

#include "peercore/base/result.hpp"

namespace peercore::wire::http {

/// The scheme and authority of a URL, such as the base URL of a peer. A plain value.
struct Url {
  std::string scheme;       ///< lower case
  std::string host;         ///< lower case, without brackets, for the resolver; "localhost" for a Unix socket
  std::string unix_path;    ///< path of the socket for http+unix, which only `parse_any_url` reads
  std::uint16_t port = 0;   ///< as given, else 80 or 443 for HTTP and WebSocket, else 0
  std::string prefix;       ///< the path, as written, without trailing slashes; empty or begins with "/"
  std::string host_header;  ///< "h", "h:8080", "[::1]:80": the port only where it is not the scheme's own
  std::string userinfo;     ///< "user:password" as written (percent-encoded), never part of any other field
  bool has_port = false;    ///< the port was given

  [[nodiscard]] bool secure() const noexcept { return scheme == "https" || scheme == "wss"; }
  /// "https://h:8443": the text that leads to the same host and port again.
  [[nodiscard]] std::string origin() const;
  /// Whether a connection to one is a connection to the other.
  [[nodiscard]] bool same_origin(const Url& other) const noexcept {
    return scheme == other.scheme && host == other.host && port == other.port;
  }
};

/// The scheme of a text that begins with "scheme://", in lower case; else empty.
[[nodiscard]] std::string scheme_of(std::string_view text);

/// Where in `text` the host stands, unchecked, brackets included. Empty when there is none.
[[nodiscard]] std::string_view host_in(std::string_view text);

/// Reads "scheme://authority" of any scheme (RFC 3986 §3.2); `rest` is path, query and fragment. The host is
/// empty for "scheme:///path". Errors: `request_refused`, saying what is wrong.
[[nodiscard]] Result<Url> parse_any_url(std::string_view text, std::string_view& rest);

/// A host as it is written in a URL: an IPv6 address in brackets.
[[nodiscard]] std::string host_text(std::string_view host);

/// A host as Host fields, certificates and SNI (RFC 6066 §3) have it: without a trailing dot or an IPv6 zone.
[[nodiscard]] std::string_view server_name_of(std::string_view host) noexcept;

/// Reads a base URL (RFC 3986, the absolute form with a host): `http://h`, `https://user:pw@h:8443/prefix`,
/// `http://[::1]:80`. Errors: `request_refused`, saying what is wrong: another
/// scheme, no host, control characters or spaces anywhere, a port outside 1 to 65535, a host with other than ASCII
/// letters, digits, `-`, `.`, `_` (international names in their `xn--` form), a query or a fragment (a
/// path is going to be appended).
[[nodiscard]] Result<Url> parse_url(std::string_view text);

/// The scheme, host and port of `text` as parse_url reads them; `rest` is what follows the host: path, query, fragment.
/// For following redirects.
[[nodiscard]] Result<Url> parse_origin(std::string_view text, std::string_view& rest);

}  // namespace peercore::wire::http
