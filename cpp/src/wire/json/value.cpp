#include "peercore/wire/json/value.hpp"

#include <cstdint>
#include <vector>

#include "peercore/wire/json/scan.hpp"
#include "peercore/wire/json/text.hpp"

namespace peercore::wire::json {
namespace {

// Python's default limit for converting text to int: sys.int_info.default_max_str_digits.
constexpr std::size_t kMaxIntegerDigits = 4300;

bool is_at(char expected, const char* at, const char* end) noexcept { return at != end && *at == expected; }

// Each `_end` function returns the position after the element that begins at `at`, or null if that is not valid.
const char* string_end(const char* at, const char* end) noexcept {
  if (!is_at('"', at, end)) {
    return nullptr;
  }
  const char* quote = plain_end(at + 1, end);
  if (!is_at('"', quote, end)) {
    quote = text_end(quote, end);
  }
  return quote != nullptr ? quote + 1 : nullptr;
}

const char* scalar_end(const char* at, const char* end) noexcept {
  if (const char* const stop = scan_number(at, end).end) {
    const std::string_view digits(*at == '-' ? at + 1 : at, stop);
    const bool too_long = digits.size() > kMaxIntegerDigits && digits.find_first_of(".eE") == std::string_view::npos;
    return too_long ? nullptr : stop;
  }
  for (const std::string_view word : {"true", "false", "null", "NaN", "Infinity", "-Infinity"}) {
    if (std::string_view(at, end).starts_with(word)) {
      return at + word.size();
    }
  }
  return nullptr;
}

// A member of an object is a key, a colon and a value.
const char* member_end(const char* at, const char* end, std::size_t max_depth) noexcept {
  const char* const after_key = string_end(at, end);
  if (after_key == nullptr) {
    return nullptr;
  }
  const char* const colon = skip_space(after_key, end);
  return is_at(':', colon, end) ? value_end(skip_space(colon + 1, end), end, max_depth) : nullptr;
}

// `max_depth` is the nesting allowed inside this object or array.
const char* container_end(const char* at, const char* end, std::size_t max_depth) noexcept {
  const bool is_object = *at == '{';
  const char closing = is_object ? '}' : ']';
  at = skip_space(at + 1, end);
  if (is_at(closing, at, end)) {
    return at + 1;
  }
  while (true) {
    at = is_object ? member_end(at, end, max_depth) : value_end(at, end, max_depth);
    if (at == nullptr) {
      return nullptr;
    }
    at = skip_space(at, end);
    if (!is_at(',', at, end)) {
      return is_at(closing, at, end) ? at + 1 : nullptr;
    }
    at = skip_space(at + 1, end);
  }
}

// Takes a whole string, or one other character, from the rest of a valid JSON text. Empty at its end.
std::string_view take_token(std::string_view& rest) noexcept {
  const char* const end = rest.data() + rest.size();
  const char* const at = skip_space(rest.data(), end);
  if (at == end) {
    return {};
  }
  const char* const stop = *at == '"' ? string_end(at, end) : at + 1;
  rest = {stop, end};
  return {at, stop};
}

// The code points of a valid string, which is given with its quotes.
std::vector<std::uint32_t> characters_of(std::string_view string) {
  std::vector<std::uint32_t> characters;
  TextBuffer buffer;
  for (TextPart part{.end = string.data() + 1}; !part.is_last;) {
    part = decode_text(part.end, string.data() + string.size(), buffer);
    characters.insert(characters.end(), buffer.data(), buffer.data() + part.characters);
  }
  return characters;
}

// Both texts must be valid JSON.
bool have_equal_tokens(std::string_view left, std::string_view right) {
  while (true) {
    const std::string_view one = take_token(left);
    const std::string_view other = take_token(right);
    if (one.empty() || other.empty()) {
      return one == other;
    }
    const bool are_strings = one.front() == '"' && other.front() == '"';
    if (one != other && !(are_strings && characters_of(one) == characters_of(other))) {
      return false;
    }
  }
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
  return left == right || (is_json(left) && is_json(right) && have_equal_tokens(left, right));
}

}  // namespace peercore::wire::json
