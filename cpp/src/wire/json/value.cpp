#include "peercore/wire/json/value.hpp"

#include <string>

#include "peercore/wire/json/scan.hpp"
#include "peercore/wire/json/text.hpp"

namespace peercore::wire::json {
namespace {

// Python's default limit for converting text to int: sys.int_info.default_max_str_digits.
constexpr std::size_t kMaxIntegerDigits = 4300;

const char* string_end(const char* at, const char* end) noexcept {
  if (at == end || *at != '"') {
    return nullptr;
  }
  const char* quote = plain_end(at + 1, end);
  if (quote == end || *quote != '"') {
    quote = measure_text(quote, end).end;
  }
  return quote != nullptr ? quote + 1 : nullptr;
}

const char* scalar_end(const char* at, const char* end) noexcept {
  if (const char* const stop = scan_number(at, end).end) {
    const std::string_view digits(*at == '-' ? at + 1 : at, stop);
    return digits.size() <= kMaxIntegerDigits || digits.find_first_of(".eE") != std::string_view::npos ? stop : nullptr;
  }
  for (const std::string_view word : {"true", "false", "null", "NaN", "Infinity", "-Infinity"}) {
    if (std::string_view(at, end).starts_with(word)) {
      return at + word.size();
    }
  }
  return nullptr;
}

// Skips a key, its colon and the white space around that.
const char* key_end(const char* at, const char* end) noexcept {
  at = string_end(at, end);
  at = at != nullptr ? skip_space(at, end) : end;
  return at != end && *at == ':' ? skip_space(at + 1, end) : nullptr;
}

// `max_depth` is what remains for the members.
const char* container_end(const char* at, const char* end, std::size_t max_depth) noexcept {
  const char closing = *at == '{' ? '}' : ']';
  at = skip_space(at + 1, end);
  if (at != end && *at == closing) {
    return at + 1;
  }
  while (true) {
    at = closing == '}' ? key_end(at, end) : at;
    at = at != nullptr ? value_end(at, end, max_depth) : nullptr;
    at = at != nullptr ? skip_space(at, end) : end;
    if (at == end || *at != ',') {
      return at != end && *at == closing ? at + 1 : nullptr;
    }
    at = skip_space(at + 1, end);
  }
}

// `text` is JSON.
std::string without_space(std::string_view text) {
  const char* const end = text.data() + text.size();
  std::string compact;
  for (const char* at = skip_space(text.data(), end); at != end;) {
    const char* const stop = *at == '"' ? string_end(at, end) : at + 1;
    compact.append(at, stop);
    at = skip_space(stop, end);
  }
  return compact;
}

}  // namespace

const char* value_end(const char* at, const char* end, std::size_t max_depth) noexcept {
  if (at == end) {
    return nullptr;
  }
  if (*at == '{' || *at == '[') {
    return max_depth > 0 ? container_end(at, end, max_depth - 1) : nullptr;
  }
  return *at == '"' ? string_end(at, end) : scalar_end(at, end);
}

bool is_json(std::string_view text) noexcept {
  const char* const end = text.data() + text.size();
  const char* const stop = value_end(skip_space(text.data(), end), end, kMaxJsonDepth);
  return stop != nullptr && skip_space(stop, end) == end;
}

bool equal_json_text(std::string_view left, std::string_view right) {
  // Without white space `1 2` would equal `12`; in valid JSON two such tokens are never adjacent.
  return left == right || (is_json(left) && is_json(right) && without_space(left) == without_space(right));
}

}  // namespace peercore::wire::json
