#include "peercore/wire/http/request_writer.hpp"

#include <algorithm>
#include <array>
#include <charconv>

#include "peercore/base/assert.hpp"
#include "wire/http/characters.hpp"

namespace peercore::wire::http {
namespace {

constexpr std::size_t kMaxDigits = 20;  // of a 64-bit number

Error refused(std::string text) { return {Errc::request_refused, std::move(text)}; }

// What the caller gave of the fields that are otherwise written here.
struct Given {
  bool host = false;
  bool length = false;
  bool chunked = false;
};

bool is_visible_ascii(std::string_view text) noexcept {
  return std::all_of(text.begin(), text.end(), [](char c) { return c > ' ' && c < '\x7F'; });
}

bool is_host(std::string_view text) noexcept {
  return !text.empty() && is_visible_ascii(text) && text.find_first_of("/?#@,\\\"<>") == std::string_view::npos;
}

std::string number_text(std::uint64_t number) { return std::to_string(number); }

Result<void> check_host(std::string_view value, Given& given) {
  if (std::exchange(given.host, true)) {
    return refused("header Host is given twice");
  }
  return is_host(value) ? Result<void>() : refused("header Host is not the name of a host");
}

Result<void> check_length(std::string_view value, Framing framing, std::uint64_t length, Given& given) {
  if (std::exchange(given.length, true)) {
    return refused("header Content-Length is given twice");
  }
  if (framing == Framing::chunked || value != number_text(length)) {
    return refused("header Content-Length is not the length of the body");
  }
  return {};
}

Result<void> check_transfer_encoding(std::string_view value, Framing framing, Given& given) {
  if (framing != Framing::chunked || std::exchange(given.chunked, true) || !equals_ignoring_case(value, "chunked")) {
    return refused("header Transfer-Encoding is not how the body is sent");
  }
  return {};
}

Result<void> check_connection(std::string_view list) {
  while (true) {
    const std::string_view element = take_list_element(list);
    if (element.empty()) {
      return {};
    }
    if (!is_token(element)) {
      return refused("header Connection is not a list of names");
    }
  }
}

Result<void> check_header(const Header& header, Framing framing, std::uint64_t length, Given& given) {
  // A name or value that is refused may be a secret, or hold control characters: errors show only valid names.
  if (!is_token(header.name)) {
    return refused("a header name is empty or holds a character that names may not have");
  }
  if (!is_field_value(header.value)) {
    return refused("header " + std::string(header.name) + " holds a line break or another control character");
  }
  const std::string_view value = without_outer_space(header.value);
  if (equals_ignoring_case(header.name, "host")) {
    return check_host(value, given);
  }
  if (equals_ignoring_case(header.name, "content-length")) {
    return check_length(value, framing, length, given);
  }
  if (equals_ignoring_case(header.name, "transfer-encoding")) {
    return check_transfer_encoding(value, framing, given);
  }
  if (equals_ignoring_case(header.name, "connection")) {
    return check_connection(value);
  }
  return {};
}

Result<Given> check(std::string_view method, std::string_view target, std::string_view host,
                    std::span<const Header> headers, Framing framing, std::uint64_t length) {
  if (!is_token(method)) {
    return refused("the method is not a valid HTTP token");
  }
  if (!is_visible_ascii(target) || !(target.starts_with('/') || target == "*")) {
    return refused(
        "the target does not begin with a slash, or holds a space, a line break or another character that "
        "has to be quoted");
  }
  Given given;
  for (const Header& header : headers) {
    PEERCORE_RETURN_IF_ERROR(check_header(header, framing, length, given));
  }
  if (!given.host && !is_host(host)) {
    return refused("the host is not the name of a host");
  }
  return given;
}

void append_field(std::string& out, std::string_view name, std::string_view value) {
  out.append(name).append(": ").append(value).append(kLineEnd);
}

}  // namespace

Result<void> append_request_head(std::string& out, std::string_view method, std::string_view target,
                                 std::string_view host, std::span<const Header> headers, Framing framing,
                                 std::uint64_t length, std::string_view origin) {
  const Result<Given> given = check(method, target, host, headers, framing, length);
  if (!given) {
    return given.error();
  }
  out.append(method).append(" ").append(origin).append(target).append(" HTTP/1.1\r\n");
  if (!given.value().host) {
    append_field(out, "Host", host);
  }
  for (const Header& header : headers) {
    append_field(out, header.name, without_outer_space(header.value));
  }
  if (framing == Framing::length && !given.value().length) {
    std::array<char, kMaxDigits> digits;  // NOLINT(cppcoreguidelines-pro-type-member-init): to_chars fills it
    const auto end = std::to_chars(digits.data(), digits.data() + digits.size(), length).ptr;
    append_field(out, "Content-Length", {digits.data(), static_cast<std::size_t>(end - digits.data())});
  } else if (framing == Framing::chunked && !given.value().chunked) {
    out.append("Transfer-Encoding: chunked\r\n");
  }
  out.append(kLineEnd);
  return {};
}

std::string connect_request(std::string_view authority, std::string_view user_agent, std::string_view authorization) {
  PEERCORE_ASSERT(is_visible_ascii(authority) && is_field_value(user_agent) && is_field_value(authorization));
  std::string out = "CONNECT ";
  out.append(authority).append(" HTTP/1.1\r\n");
  append_field(out, "Host", authority);
  append_field(out, "User-Agent", user_agent);
  if (!authorization.empty()) {
    append_field(out, "Proxy-Authorization", authorization);
  }
  out.append(kLineEnd);
  return out;
}

void append_chunk_line(std::string& out, std::uint64_t size) {
  std::array<char, kMaxDigits> digits;  // NOLINT(cppcoreguidelines-pro-type-member-init): to_chars fills it
  const auto end = std::to_chars(digits.data(), digits.data() + digits.size(), size, kHexadecimal).ptr;
  out.append(digits.data(), static_cast<std::size_t>(end - digits.data())).append(kLineEnd);
}

void append_chunk(std::string& out, std::string_view data) {
  if (data.empty()) {
    return;
  }
  append_chunk_line(out, data.size());
  out.append(data).append(kLineEnd);
}

void append_last_chunk(std::string& out) { out.append("0\r\n\r\n"); }

}  // namespace peercore::wire::http
