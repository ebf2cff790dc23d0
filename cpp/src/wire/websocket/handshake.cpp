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

// Takes the first line off a text whose lines all end with CRLF.
std::string_view take_line(std::string_view& text) noexcept {
  const std::string_view line = text.substr(0, text.find("\r\n"));
  text.remove_prefix(line.size() + 2);
  return line;
}

// 16 bytes in base64.
bool is_key(std::string_view key) noexcept {
  constexpr std::string_view kDigits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
  return key.size() == 24 && key.find_first_not_of(kDigits) == 22 && key.ends_with("==");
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

Result<std::size_t> ServerHandshake::read(std::string_view input) {
  constexpr std::string_view kMethod = "GET ";
  if (!kMethod.starts_with(input.substr(0, kMethod.size()))) {
    return refuse(400, "a WebSocket handshake is a GET request");
  }
  const std::size_t end = input.substr(0, kHandshakeBytes).find("\r\n\r\n");
  if (end == std::string_view::npos) {
    if (input.size() < kHandshakeBytes) {
      return std::size_t{0};
    }
    return refuse(431, "the request exceeds " + std::to_string(kHandshakeBytes) + " bytes");
  }
  const Result<void> good = read_head(input.substr(0, end + 2).substr(kMethod.size()));
  return good ? Result<std::size_t>(end + 4) : Result<std::size_t>(good.error());
}

Result<void> ServerHandshake::read_head(std::string_view head) {
  const std::string_view first = take_line(head);
  const std::string_view target = first.substr(0, first.find(' '));
  const std::string_view version = first.substr(target.size());
  const bool visible = std::all_of(target.begin(), target.end(), [](char c) { return c > ' ' && c <= '~'; });
  if (!target.starts_with('/') || !visible || (version != " HTTP/1.1" && version != " HTTP/1.0")) {
    return refuse(400, "the request line is not GET /path HTTP/1.1");
  }
  target_ = target;
  std::vector<http::Header> headers;
  while (!head.empty()) {
    const std::string_view line = take_line(head);
    const std::string_view name = line.substr(0, line.find(':'));
    if (name.size() == line.size() || !http::is_token(name) || !http::is_field_value(line)) {
      return refuse(400, "a header field is malformed");
    }
    headers.push_back({name, http::without_outer_space(line.substr(name.size() + 1))});
    has_origin_ = has_origin_ || http::equals_ignoring_case(name, "Origin");
  }
  origin_ = only(headers, "Origin").value_or("");
  host_ = only(headers, "Host").value_or("");
  return check(headers);
}

Result<void> ServerHandshake::check(std::span<const http::Header> headers) {
  if (!http::list_contains(joined(headers, "Upgrade"), "websocket") ||
      !http::list_contains(joined(headers, "Connection"), "Upgrade")) {
    return refuse(426, "only WebSockets are served here; a proxy has to pass on Upgrade and Connection");
  }
  if (only(headers, "Sec-WebSocket-Version") != kVersion) {
    return refuse(426, "Sec-WebSocket-Version is not 13");
  }
  const std::string length = joined(headers, "Content-Length");
  if (!joined(headers, "Transfer-Encoding").empty() || (!length.empty() && length != "0")) {
    return refuse(400, "a WebSocket handshake has no body");
  }
  const std::string_view key = only(headers, "Sec-WebSocket-Key").value_or("");
  if (!is_key(key)) {
    return refuse(400, "Sec-WebSocket-Key is not 16 bytes in base64");
  }
  const std::string offer = joined(headers, "Sec-WebSocket-Protocol");
  std::string_view rest = offer;
  for (std::string_view name = http::take_list_element(rest); !name.empty(); name = http::take_list_element(rest)) {
    if (!http::is_token(name)) {
      return refuse(400, "a subprotocol is not a token");
    }
    subprotocols_.emplace_back(name);
  }
  Result<std::string> token = accept_token(key);
  if (!token) {
    return token.error();
  }
  accept_ = std::move(token).value();
  return {};
}

Error ServerHandshake::refuse(int status, std::string why) {
  refusal_status_ = status;
  return broken(std::move(why));
}

void ServerHandshake::append_acceptance(std::string& out, std::string_view subprotocol) const {
  out.append("HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n");
  out.append("Sec-WebSocket-Accept: ").append(accept_);
  if (std::find(subprotocols_.begin(), subprotocols_.end(), subprotocol) != subprotocols_.end()) {
    out.append("\r\nSec-WebSocket-Protocol: ").append(subprotocol);
  }
  out.append("\r\n\r\n");
}

void append_refusal(std::string& out, int status, std::string_view reason) {
  out.append("HTTP/1.1 ").append(std::to_string(status)).append(" WebSocket Refused\r\n");
  if (status == 426) {
    out.append("Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n");
  }
  out.append("Connection: close\r\nContent-Type: text/plain\r\nContent-Length: ");
  out.append(std::to_string(reason.size())).append("\r\n\r\n").append(reason);
}

}  // namespace peercore::wire::websocket
