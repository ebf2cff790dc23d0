#pragma once

#include <string>
#include <string_view>

#include "peercore/base/result.hpp"
#include "peercore/wire/http/url.hpp"

namespace peercore::wire::websocket {

/// Where a client connects and what it asks for there.
struct Endpoint {
  http::Url url;       ///< `secure()` for wss
  std::string target;  ///< of the request line: path and query
};

/// Reads `ws://host[:port][/path][?query]`, or wss (RFC 6455 §3). A fragment is dropped. Errors: `request_refused`,
/// saying what is wrong: another scheme, what `http::parse_any_url` refuses, a user name (to be sent as a header).
[[nodiscard]] Result<Endpoint> parse_endpoint(std::string_view text);

}  // namespace peercore::wire::websocket
