#include "peercore/wire/http/url.hpp"

#include <arpa/inet.h>

#include <algorithm>
#include <charconv>
#include <optional>

#include "peercore/wire/http/field.hpp"

#include "wire/http/characters.hpp"

namespace peercore::wire::http {
namespace {

constexpr std::uint16_t kHttpPort = 80;
constexpr std::uint16_t kHttpsPort = 443;
constexpr std::size_t kMaxHostBytes = 255;  // of a name in the DNS
constexpr std::string_view kUnixScheme = "http+unix";

Error invalid_url(std::string text) { return {Errc::request_refused, std::move(text)}; }

constexpr bool is_name_character(char c) noexcept {
  return is_digit(c) || (lower(c) >= 'a' && lower(c) <= 'z') || c == '-' || c == '.' || c == '_';
}
constexpr bool is_scheme_character(char c) noexcept { return c == '+' || (c != '_' && is_name_character(c)); }

std::uint16_t default_port(const Url& url) noexcept {
  if (url.secure()) {
    return kHttpsPort;
  }
  return url.scheme == "http" || url.scheme == "ws" ? kHttpPort : 0;
}

std::string port_text(const Url& url) { return url.port == default_port(url) ? "" : ":" + std::to_string(url.port); }

// What stands between "//" and the path, query or fragment.
std::string_view authority_in(std::string_view text) {
  const std::size_t scheme = scheme_of(text).size();
  text.remove_prefix(scheme == 0 ? 0 : scheme + 1);
  return text.starts_with("//") ? text.substr(2, text.find_first_of("/?#", 2) - 2) : text.substr(0, 0);
}

std::string_view host_before_port(std::string_view text) noexcept {
  const std::size_t bracket = text.starts_with('[') ? text.find(']') : std::string_view::npos;
  return text.substr(0, bracket != std::string_view::npos ? bracket + 1 : text.find(':'));
}

std::string lower_case(std::string_view text) {
  std::string result(text);
  std::transform(result.begin(), result.end(), result.begin(), lower);
  return result;
}

std::optional<unsigned> hex_value(char c) noexcept {
  unsigned value = 0;
  const auto [end, error] = std::from_chars(&c, &c + 1, value, 16);  // NOLINT: base 16
  return error == std::errc() ? std::optional(value) : std::nullopt;
}

// Bytes that percent-escapes stand for. Nothing when one is cut off, or stands for NUL.
std::optional<std::string> unquoted(std::string_view text) {
  std::string result;
  for (std::size_t at = 0; at < text.size(); ++at) {
    if (text[at] != '%') {
      result += text[at];
      continue;
    }
    const auto high = at + 2 < text.size() ? hex_value(text[at + 1]) : std::nullopt;
    const auto low = high ? hex_value(text[at + 2]) : std::nullopt;
    if (!low || (*high == 0 && *low == 0)) {
      return std::nullopt;
    }
    result += static_cast<char>(*high << 4U | *low);
    at += 2;
  }
  return result;
}

// "", ":" and ":8080"
Result<void> read_port(std::string_view text, Url& url) {
  if (text.empty() || text == ":") {
    return {};
  }
  unsigned port = 0;
  const char* const last = text.data() + text.size();
  const auto [end, error] = std::from_chars(text.data() + 1, last, port);
  if (text.front() != ':' || error != std::errc() || end != last || port > 0xFFFFU) {
    return invalid_url("the port of the URL is not a number from 1 to 65535");
  }
  url.port = static_cast<std::uint16_t>(port);
  url.has_port = true;
  return {};
}

// "[::1]", perhaps with a zone: "%25eth0" (RFC 6874) or "%eth0".
Result<void> read_address(std::string_view host, Url& url) {
  const std::string_view inside = host.substr(1, host.find(']') - 1);
  url.host = lower_case(inside.substr(0, inside.find('%')));
  std::string_view zone = inside.substr(url.host.size());
  const bool has_zone = !zone.empty();
  zone.remove_prefix(zone.starts_with("%25") && zone != "%25" ? 3 : std::min<std::size_t>(zone.size(), 1));
  in6_addr address{};
  if (!host.ends_with(']') || ::inet_pton(AF_INET6, url.host.c_str(), &address) != 1 ||
      !std::all_of(zone.begin(), zone.end(), is_name_character) || (has_zone && zone.empty())) {
    return invalid_url("the host of the URL is not a valid IPv6 address in brackets");
  }
  if (has_zone) {
    url.host.append("%").append(zone);
  }
  return {};
}

Result<void> read_name(std::string_view name, Url& url) {
  if (server_name_of(name).empty() || name.size() > kMaxHostBytes) {
    return invalid_url(name.size() > kMaxHostBytes ? "the host of the URL is too long" : "the URL names no host");
  }
  if (!std::all_of(name.begin(), name.end(), is_name_character)) {
    return invalid_url("the host of the URL has characters other than ASCII letters, digits, '-', '.' and '_'");
  }
  url.host = lower_case(name.substr(0, server_name_of(name).size() + 1));  // one trailing dot at most
  return {};
}

Result<void> read_socket_path(std::string_view authority, Url& url) {
  const std::optional<std::string> path = unquoted(authority);
  if (!path || path->empty()) {
    return invalid_url("the URL names no socket: http+unix://%2Fpath%2Fof.sock/");
  }
  url.unix_path = *path;
  url.host = "localhost";
  url.host_header = url.host;
  return {};
}

Result<void> read_authority(std::string_view authority, Url& url) {
  if (const std::size_t at = authority.rfind('@'); at != std::string_view::npos) {
    url.userinfo = authority.substr(0, at);
    authority.remove_prefix(at + 1);
  }
  if (url.scheme == kUnixScheme) {
    return read_socket_path(authority, url);
  }
  url.port = default_port(url);
  const std::string_view host = host_before_port(authority);
  Result<void> read = host.starts_with('[') ? read_address(host, url) : read_name(host, url);
  if (read.ok()) {
    read = read_port(authority.substr(host.size()), url);
  }
  url.host_header = host_text(server_name_of(url.host)) + port_text(url);
  return read;
}

bool is_free_of_space(std::string_view text) noexcept {
  return std::none_of(text.begin(), text.end(), [](char c) {
    const auto byte = static_cast<unsigned char>(c);
    return byte <= 0x20U || byte == 0x7FU;
  });
}

}  // namespace

std::string Url::origin() const { return scheme + "://" + host_text(host) + port_text(*this); }

std::string scheme_of(std::string_view text) {
  const std::string_view scheme(text.begin(), std::find_if_not(text.begin(), text.end(), is_scheme_character));
  return text.substr(scheme.size()).starts_with("://") ? lower_case(scheme) : std::string();
}

std::string_view host_in(std::string_view text) {
  const std::string_view authority = authority_in(text);
  return host_before_port(authority.substr(authority.rfind('@') + 1));
}

std::string host_text(std::string_view host) {
  std::string text(host);
  if (const std::size_t zone = text.find("%25"); zone != std::string::npos) {
    text.insert(zone + 1, "25");  // or the zone's first digits would be read as the escape of its percent sign
  }
  return text.find(':') == std::string::npos ? text : "[" + text + "]";
}

std::string_view server_name_of(std::string_view host) noexcept {
  const bool ipv6 = host.find(':') != std::string_view::npos;
  return host.substr(0, ipv6 ? host.find('%') : host.find_last_not_of('.') + 1);
}

Result<Url> parse_any_url(std::string_view text, std::string_view& rest) {
  Url url;
  url.scheme = scheme_of(text);
  if (url.scheme.empty()) {
    return invalid_url("a URL must begin with a scheme, such as http://");
  }
  const std::string_view authority = authority_in(text);
  // Browsers end the host at a backslash, so two readers of "http://a\@b" would go to different hosts.
  if (!is_free_of_space(authority) || authority.find('\\') != std::string_view::npos) {
    return invalid_url("the host or user of the URL holds a space, a backslash or a control character");
  }
  rest = {authority.end(), text.end()};
  if (authority.empty() && rest.starts_with('/') && default_port(url) == 0 && url.scheme != kUnixScheme) {
    return url;
  }
  PEERCORE_RETURN_IF_ERROR(read_authority(authority, url));
  if (url.port == 0 && default_port(url) != 0) {
    return invalid_url("the port of the URL is not a number from 1 to 65535");
  }
  return url;
}

Result<Url> parse_origin(std::string_view text, std::string_view& rest) {
  const std::string scheme = scheme_of(text);
  if (scheme != "http" && scheme != "https") {
    return invalid_url("a URL must begin with http:// or https://");
  }
  return parse_any_url(text, rest);
}

Result<Url> parse_url(std::string_view text) {
  if (!is_free_of_space(text)) {
    return invalid_url("the URL holds a space, a line break or another control character");
  }
  std::string_view path;
  Result<Url> url = parse_origin(text, path);
  if (!url) {
    return url;
  }
  if (path.find_first_of("?#") != std::string_view::npos) {
    return invalid_url("a base URL must have no query and no fragment");
  }
  while (path.ends_with('/')) {
    path.remove_suffix(1);
  }
  url.value().prefix = path;
  return url;
}

}  // namespace peercore::wire::http
