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

http::ParserLimits answer_limits() {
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

// ---- client

ClientHandshake::ClientHandshake(Nonce nonce)
    : key_(crypto::base64_encode({reinterpret_cast<const char*>(nonce.data()), nonce.size()})),
      parser_(answer_limits()) {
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
      // Interim answers are dealt with by then, and only they; the rest is looked at again, from the same start.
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
    return broken("the WebSocket handshake was answered with status " + std::to_string(head.status));
  }
  if (!http::equals_ignoring_case(joined(head.headers, "Upgrade"), "websocket") ||
      !http::list_contains(joined(head.headers, "Connection"), "Upgrade")) {
    return broken("the answer to the WebSocket handshake upgrades to something else");
  }
  const Result<std::string> token = accept_token(key_);
  if (!token) {
    return token.error();
  }
  if (only(head.headers, "Sec-WebSocket-Accept") != std::string_view(token.value())) {
    return broken("Sec-WebSocket-Accept does not answer the key that was sent");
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

// ---- server

namespace {

struct RequestHead {
  std::string_view target;
  std::vector<http::Header> headers;
};

// GET target HTTP/1.1 (RFC 9112 §3, the absolute form left out: no proxy speaks WebSocket through here).
Result<std::string_view> read_request_line(std::string_view line) {
  constexpr std::string_view kMethod = "GET ";
  constexpr std::string_view kProtocol = " HTTP/1.1";
  if (!line.starts_with(kMethod) || !line.ends_with(kProtocol) || line.size() <= kMethod.size() + kProtocol.size()) {
    return broken("not a GET of HTTP/1.1");
  }
  const std::string_view target = line.substr(kMethod.size(), line.size() - kMethod.size() - kProtocol.size());
  const bool visible = std::all_of(target.begin(), target.end(), [](char c) { return c > ' ' && c < '\x7F'; });
  if (target.front() != '/' || !visible) {
    return broken("the target of the request is no path");
  }
  return target;
}

Result<http::Header> read_field(std::string_view line) {
  const std::size_t colon = line.find(':');
  if (colon == std::string_view::npos) {
    return broken("a line of the request is no field");
  }
  const http::Header field{line.substr(0, colon), http::without_outer_space(line.substr(colon + 1))};
  if (!http::is_token(field.name) || !http::is_field_value(field.value)) {
    return broken("a field of the request has characters that it may not have");
  }
  return field;
}

// `head`: up to the last field's line end, which is included.
Result<RequestHead> read_head(std::string_view head) {
  RequestHead request;
  bool first = true;
  while (!head.empty()) {
    const std::size_t end = head.find("\r\n");
    const std::string_view line = head.substr(0, end);
    head.remove_prefix(end + 2);
    if (first) {
      Result<std::string_view> target = read_request_line(line);
      if (!target) {
        return target.error();
      }
      request.target = target.value();
      first = false;
      continue;
    }
    Result<http::Header> field = read_field(line);
    if (!field) {
      return field.error();
    }
    request.headers.push_back(field.value());
  }
  return request;
}

// What makes a request no opening handshake; nothing if it is one (RFC 6455 §4.2.1).
std::optional<Error> wrong(const RequestHead& request) {
  const std::span<const http::Header> headers = request.headers;
  if (!only(headers, "Host")) {
    return broken("Host has to be there once");
  }
  if (!http::list_contains(joined(headers, "Upgrade"), "websocket") ||
      !http::list_contains(joined(headers, "Connection"), "Upgrade")) {
    return broken("the request does not ask for a WebSocket");
  }
  if (only(headers, "Sec-WebSocket-Version") != kVersion) {
    return broken("Sec-WebSocket-Version has to be 13");
  }
  std::array<std::uint8_t, 16> nonce{};
  if (!crypto::base64_decode(only(headers, "Sec-WebSocket-Key").value_or(""), nonce)) {
    return broken("Sec-WebSocket-Key has to be 16 bytes in base64, once");
  }
  if (!joined(headers, "Content-Length").empty() || !joined(headers, "Transfer-Encoding").empty()) {
    return broken("the request has a body");
  }
  return std::nullopt;
}

std::string chosen(const RequestHead& request, std::span<const std::string> known) {
  const std::string asked = joined(request.headers, "Sec-WebSocket-Protocol");
  for (const std::string& name : known) {
    std::string_view list = asked;
    for (std::string_view each = http::take_list_element(list); !each.empty(); each = http::take_list_element(list)) {
      if (each == name) {
        return name;
      }
    }
  }
  return {};
}

}  // namespace

Result<std::optional<ServerHandshake>> accept_request(std::string_view input,
                                                      std::span<const std::string> subprotocols) {
  const std::size_t end = input.substr(0, kHandshakeBytes).find("\r\n\r\n");
  if (end == std::string_view::npos) {
    if (input.size() >= kHandshakeBytes) {
      return Error{Errc::http_too_large, "the request for a WebSocket is too large"};
    }
    return std::optional<ServerHandshake>();
  }
  const Result<RequestHead> request = read_head(input.substr(0, end + 2));
  if (!request) {
    return request.error();
  }
  if (std::optional<Error> error = wrong(request.value())) {
    return *error;
  }
  const std::span<const http::Header> headers = request.value().headers;
  const Result<std::string> token = accept_token(*only(headers, "Sec-WebSocket-Key"));
  if (!token) {
    return token.error();
  }
  ServerHandshake made;
  made.consumed = end + 4;
  made.target = request.value().target;
  made.host = *only(headers, "Host");
  made.subprotocol = chosen(request.value(), subprotocols);
  made.answer =
      "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: ";
  made.answer.append(token.value()).append("\r\n");
  if (!made.subprotocol.empty()) {
    made.answer.append("Sec-WebSocket-Protocol: ").append(made.subprotocol).append("\r\n");
  }
  made.answer.append("\r\n");
  return std::optional<ServerHandshake>(std::move(made));
}

std::string_view refusal() noexcept {
  return "HTTP/1.1 400 Bad Request\r\nSec-WebSocket-Version: 13\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
}

}  // namespace peercore::wire::websocket
