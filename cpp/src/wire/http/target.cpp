#include "peercore/wire/http/target.hpp"

#include <algorithm>
#include <array>
#include <charconv>
#include <optional>
#include <vector>

#include "wire/http/characters.hpp"

namespace peercore::wire::http {
namespace {

using CharacterSet = std::array<bool, 256>;

constexpr CharacterSet characters(std::string_view some, std::string_view more = {}) {
  CharacterSet set{};
  for (const std::string_view part : {some, more}) {
    for (const char c : part) {
      set[static_cast<unsigned char>(c)] = true;
    }
  }
  return set;
}
constexpr bool holds(const CharacterSet& set, char c) noexcept { return set[static_cast<unsigned char>(c)]; }

// How yarl quotes one part of a URL. `kept` characters stand for themselves, also when they came as an escape, except
// those in `guarded`: an escape of one of these stays one, because it means something else than the character.
struct Quoting {
  CharacterSet kept;
  CharacterSet guarded;
  bool space_is_plus;
  bool reads_escapes;
};

constexpr std::string_view kAlways = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-._~!$'()*,";
constexpr Quoting kPath{characters(kAlways, "@:/+&=;"), characters("/+"), false, true};
constexpr Quoting kQuery{characters(kAlways, "?/:@=+&;"), characters("=+&;"), true, true};
constexpr Quoting kQueryText{characters(kAlways, "?/:@=+&;"), {}, true, false};
constexpr Quoting kQueryPart{characters(kAlways, "?/:@"), {}, true, false};

constexpr std::string_view kDigits = "0123456789ABCDEF";

void append_escape(std::string& out, char c) {
  const auto byte = static_cast<unsigned char>(c);
  out += '%';
  out += kDigits[byte / kHexadecimal];
  out += kDigits[byte % kHexadecimal];
}

// The byte of the two hexadecimal digits that `text` begins with.
std::optional<char> escaped_byte(std::string_view text) noexcept {
  unsigned byte = 0;
  const std::string_view digits = text.substr(0, 2);
  const auto [end, error] = std::from_chars(digits.data(), digits.data() + digits.size(), byte, kHexadecimal);
  if (digits.size() < 2 || error != std::errc() || end != digits.data() + digits.size()) {
    return std::nullopt;
  }
  return static_cast<char>(byte);
}

void append_quoted(std::string& out, std::string_view text, const Quoting& how) {
  for (std::size_t at = 0; at < text.size(); ++at) {
    const char c = text[at];
    if (c == '%' && how.reads_escapes) {
      const std::optional<char> byte = escaped_byte(text.substr(at + 1));
      at += byte ? 2 : 0;
      if (byte && holds(how.kept, *byte) && !holds(how.guarded, *byte)) {
        out += *byte;
      } else {
        append_escape(out, byte.value_or('%'));
      }
    } else if (c == ' ' && how.space_is_plus) {
      out += '+';
    } else if (holds(how.kept, c)) {
      out += c;
    } else {
      append_escape(out, c);
    }
  }
}

// RFC 3986 §5.2.4 as yarl does it, for a path that begins with a slash.
std::string without_dot_segments(std::string_view path) {
  std::vector<std::string_view> kept;
  std::string_view rest = path.substr(1);
  bool ends_in_dots = false;
  while (true) {
    const std::size_t end = std::min(rest.find('/'), rest.size());
    const std::string_view segment = rest.substr(0, end);
    ends_in_dots = segment == "." || segment == "..";
    if (segment == ".." && !kept.empty()) {
      kept.pop_back();
    } else if (!ends_in_dots) {
      kept.push_back(segment);
    }
    if (end == rest.size()) {
      break;
    }
    rest.remove_prefix(end + 1);
  }
  if (ends_in_dots) {
    kept.emplace_back();
  }
  std::string result;
  result.reserve(path.size());
  for (const std::string_view segment : kept) {
    result.append("/").append(segment);
  }
  return result.empty() ? "/" : result;
}

// `text` is path, query and fragment.
std::string quoted_target(std::string_view text) {
  text = text.substr(0, text.find('#'));
  const std::size_t question = std::min(text.find('?'), text.size());
  std::string target;
  target.reserve(text.size() + 1);
  append_quoted(target, text.substr(0, question), kPath);
  if (target.empty()) {
    target = "/";
  } else if (target.find('.') != std::string::npos) {
    target = without_dot_segments(target);
  }
  if (question + 1 < text.size()) {
    target += '?';
    append_quoted(target, text.substr(question + 1), kQuery);
  }
  return target;
}

bool has_line_break(std::string_view text) noexcept { return text.find_first_of("\r\n\t") != std::string_view::npos; }

Result<std::string> target_of(const Url& url, std::string_view path) {
  if (has_line_break(path)) {
    return Error{Errc::request_refused, "the path holds a line break or a tab"};
  }
  std::string text = url.prefix;
  if (!path.empty() && std::string_view("/?#").find(path.front()) == std::string_view::npos) {
    text += '/';
  }
  text += path;
  return quoted_target(text);
}

void begin_parameters(std::string& target) {
  if (target.find('?') == std::string::npos) {
    target += '?';
  } else if (target.back() != '&') {
    target += '&';
  }
}

Error bad_location() { return {Errc::http_malformed, "the response redirects to an invalid or non-HTTP URL"}; }

// A location without scheme and host; `target` is what it is relative to.
std::string resolved(std::string_view target, std::string_view location) {
  const std::string_view path = target.substr(0, target.find('?'));
  std::string text;
  if (location.empty() || location.starts_with('#')) {
    text = target;
  } else if (location.starts_with('/')) {
    text = location;
  } else if (location.starts_with('?')) {
    text.append(path).append(location);
  } else {
    text.append(path.substr(0, path.rfind('/') + 1)).append(location);
  }
  return quoted_target(text);
}

// Whether the text begins with a scheme (RFC 3986 §3.1) and so is not relative.
bool has_scheme(std::string_view text) noexcept {
  return text.substr(0, std::min(text.find_first_of("/?#"), text.size())).find(':') != std::string_view::npos;
}

}  // namespace

Result<std::string> request_target(const Url& url, std::string_view path, std::span<const QueryParameter> parameters) {
  Result<std::string> target = target_of(url, path);
  if (target.ok() && !parameters.empty()) {
    std::string& text = target.value();
    begin_parameters(text);
    for (const auto& [name, value] : parameters) {
      append_quoted(text, name, kQueryPart);
      text += '=';
      append_quoted(text, value, kQueryPart);
      text += '&';
    }
    text.pop_back();
  }
  return target;
}

Result<std::string> request_target(const Url& url, std::string_view path, std::string_view query) {
  Result<std::string> target = target_of(url, path);
  if (target.ok() && !query.empty()) {
    begin_parameters(target.value());
    append_quoted(target.value(), query, kQueryText);
  }
  return target;
}

std::string post_target(std::string_view base, std::string_view path) {
  // Returns the path, and the query with its question mark.
  const auto split = [](std::string_view text) {
    text = text.substr(0, text.find('#'));
    const std::size_t mark = std::min(text.find('?'), text.size());
    return std::pair(text.substr(0, mark), text.substr(mark));
  };
  const auto [prefix, query] = split(base);
  const auto [suffix, added_query] = split(path);
  std::string target;
  target.reserve(base.size() + path.size() + 2);
  const auto append = [&target](std::string_view text) {
    for (const char c : text) {
      if (c > ' ' && c <= '~') {
        target += c;
      } else {
        append_escape(target, c);
      }
    }
  };
  append(prefix.starts_with('/') ? "" : "/");
  append(prefix);
  if (!suffix.empty()) {
    target.resize(target.find_last_not_of('/') + 1);
    append(suffix.starts_with('/') ? "" : "/");
    append(suffix);
  }
  if (query.size() > 1 && added_query.size() > 1) {
    append(query);
    append("&");
    append(added_query.substr(1));
  } else {
    append(added_query.size() > 1 ? added_query : query);
  }
  return target;
}

Result<Redirect> resolve_redirect(const Url& base, std::string_view target, std::string_view location) {
  Redirect redirect{base, {}};
  redirect.url.prefix.clear();
  redirect.url.userinfo.clear();
  if (has_line_break(location)) {
    return bad_location();
  }
  // "http:/path" under the same scheme is relative, as browsers read it (RFC 3986 §5.2.2).
  if (const std::string own = base.secure() ? "https:" : "http:"; location.starts_with(own)) {
    location.remove_prefix(own.size());
  }
  if (!has_scheme(location) && !location.starts_with("//")) {
    redirect.target = resolved(target, location);
    return redirect;
  }
  const std::string with_scheme =
      (has_scheme(location) ? std::string() : (base.secure() ? "https:" : "http:")) + std::string(location);
  std::string_view rest;
  Result<Url> url = parse_origin(with_scheme, rest);
  if (!url) {
    return bad_location();
  }
  redirect.url = url.value();
  redirect.target = quoted_target(rest);
  return redirect;
}

}  // namespace peercore::wire::http
