#include "peercore/wire/websocket/endpoint.hpp"

#include <utility>

#include "peercore/wire/http/target.hpp"

namespace peercore::wire::websocket {

Result<Endpoint> parse_endpoint(std::string_view text) {
  if (const std::string scheme = http::scheme_of(text); scheme != "ws" && scheme != "wss") {
    return Error{Errc::request_refused, "a WebSocket URL must begin with ws:// or wss://"};
  }
  std::string_view rest;
  Result<http::Url> url = http::parse_any_url(text, rest);
  if (!url) {
    return url.error();
  }
  if (!url.value().userinfo.empty()) {
    return Error{Errc::request_refused, "a user name in the URL of a WebSocket: send a header instead"};
  }
  Result<std::string> target = http::request_target(url.value(), rest);
  if (!target) {
    return target.error();
  }
  return Endpoint{std::move(url).value(), std::move(target).value()};
}

}  // namespace peercore::wire::websocket
