#include "peercore/wire/websocket/handshake.hpp"

#include <algorithm>
#include <array>

#include "peercore/crypto/base64.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/sha1.hpp"
#include "peercore/wire/http/request_writer.hpp"

namespace peercore::wire::websocket {
namespace {

constexpr std::string_view kGuid = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";  // RFC 6455 §1.3
constexpr std::string_view kVersion = "13";
constexpr std::array kRedirects = {300, 301, 302, 303, 307, 308};

constexpr std::array<std::string_view, 7> kOwnFields = {
    "Upgrade",
    "Connection",
    "Sec-WebSocket-Key",
    "Sec-WebSocket-Version",
    "Sec-WebSocket-Protocol",
    "Sec-WebSocket-Extensions",
    "Sec-WebSocket-Accept",
};

bool is_own(std::string_view name) noexcept {
  return std::any_of(kOwnFields.begin(), kOwnFields.end(),
                     [name](std::string_view own) { return http::equals_ignoring_case(own, name); });
}

Error broken(std::string what) { return Error{Errc::websocket_protocol, std::move(what)}; }

// All fields of a name as one list (RFC 9110 §5.3).
std::string joined(std::span<const http::Header> headers, std::string_view name) {
  std::string list;
  for (const http::Header& header : headers) {
    if (http::equals_ignoring_case(header.name, name)) {
      list.append(list.empty() ? "" : ",").append(header.value);
    }
  }
  return list;
}

// The value of a field that has to be there once; nothing otherwise.
std::optional<std::string_view> only(std::span<const http::Header> headers, std::string_view name) {
  std::optional<std::string_view> found;
  for (const http::Header& header : headers) {
    if (http::equals_ignoring_case(header.name, name)) {
      if (found) {
        return std::nullopt;
      }
      found = header.value;
    }
  }
  return found;
}

http::ParserLimits response_limits() {
  http::ParserLimits limits;
  limits.head_bytes = kHandshakeBytes;
  return limits;
}

}  // namespace

Result<std::string> accept_token(std::string_view key) {
  const Result<crypto::Sha1Digest> digest = crypto::sha1(std::string(key).append(kGuid));
  if (!digest) {
    return digest.error();
  }
  return crypto::base64_encode(crypto::view_of(digest.value()));
}

ClientHandshake::ClientHandshake(Nonce nonce)
    : key_(crypto::base64_encode({reinterpret_cast<const char*>(nonce.data()), nonce.size()})),
      parser_(response_limits()) {
  parser_.expect(false);
}

Result<void> ClientHandshake::append_request(std::string& out, std::string_view host, std::string_view target,
                                             std::span<const http::Header> headers,
                                             std::span<const std::string> subprotocols) {
  if (!target.starts_with('/')) {  // HTTP has `*` as well
    return Error{Errc::request_refused, "the target of a WebSocket has to begin with a slash"};
  }
  std::string offer;
  for (const std::string& name : subprotocols) {
    if (!http::is_token(name)) {
      return Error{Errc::request_refused, "a subprotocol has to be a token"};
    }
    offer.append(offer.empty() ? "" : ", ").append(name);
  }
  std::vector<http::Header> fields = {
      {"Upgrade", "websocket"},
      {"Connection", "Upgrade"},
      {"Sec-WebSocket-Key", key_},
      {"Sec-WebSocket-Version", kVersion},
  };
  fields.reserve(fields.size() + 1 + headers.size());
  if (!offer.empty()) {
    fields.push_back({"Sec-WebSocket-Protocol", offer});
  }
  for (const http::Header& header : headers) {
    if (is_own(header.name)) {
      return Error{Errc::request_refused, std::string(header.name).append(" is a field of the handshake itself")};
    }
    fields.push_back(header);
  }
  offered_.assign(subprotocols.begin(), subprotocols.end());
  return http::append_request_head(out, "GET", target, host, fields, http::Framing::none);
}

Result<std::size_t> ClientHandshake::read(std::string_view input) {
  std::size_t consumed = 0;
  while (true) {
    const Result<http::ResponseParser::Step> step = parser_.next(input.substr(consumed));
    if (!step) {
      return step.error();
    }
    consumed += step.value().consumed;
    if (step.value().event == http::ResponseParser::Event::need_more) {
      // Interim responses are dealt with by then, and only they; the rest is looked at again, from the same start.
      parser_.expect(false);
      return std::size_t{0};
    }
    if (step.value().event == http::ResponseParser::Event::head) {
      const Result<void> good = check(parser_.head());
      return good ? Result<std::size_t>(consumed) : Result<std::size_t>(good.error());
    }
  }
}

Result<void> ClientHandshake::check(const http::ResponseHead& head) {
  status_ = head.status;
  if (std::find(kRedirects.begin(), kRedirects.end(), status_) != kRedirects.end()) {
    location_ = only(head.headers, "Location").value_or("");
  }
  if (head.status != 101) {
    return broken("the WebSocket handshake was refused with status " + std::to_string(head.status));
  }
  if (!http::equals_ignoring_case(joined(head.headers, "Upgrade"), "websocket") ||
      !http::list_contains(joined(head.headers, "Connection"), "Upgrade")) {
    return broken("the response to the WebSocket handshake upgrades to something else");
  }
  const Result<std::string> token = accept_token(key_);
  if (!token) {
    return token.error();
  }
  if (only(head.headers, "Sec-WebSocket-Accept") != std::string_view(token.value())) {
    return broken("Sec-WebSocket-Accept does not match the key that was sent");
  }
  if (!joined(head.headers, "Sec-WebSocket-Extensions").empty()) {
    return broken("the server chose an extension, and none was offered");
  }
  subprotocol_ = joined(head.headers, "Sec-WebSocket-Protocol");
  if (!subprotocol_.empty() && std::find(offered_.begin(), offered_.end(), subprotocol_) == offered_.end()) {
    return broken("the server chose a subprotocol that was not offered");
  }
  return {};
}

}  // namespace peercore::wire::websocket
