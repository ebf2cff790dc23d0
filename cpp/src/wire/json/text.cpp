#include "peercore/wire/json/text.hpp"

#include <algorithm>
#include <array>
#include <string_view>

#include "peercore/wire/json/scan.hpp"
#include "peercore/wire/json/vectors.hpp"

namespace peercore::wire::json {
namespace {

constexpr std::ptrdiff_t kHexDigits = 4;
constexpr char32_t kHighSurrogates = 0xD800;
constexpr char32_t kLowSurrogates = 0xDC00;
constexpr char32_t kSurrogatesEnd = 0xE000;

// One character, and where the next begins: null when this one is malformed.
struct Character {
  char32_t code = 0;
  const char* next = nullptr;
};

// What a byte stands for, or -1.
using Meanings = std::array<std::int8_t, 256>;

constexpr Meanings kHexValues = [] {
  Meanings values{};
  values.fill(-1);
  for (int digit = 0; digit < 16; ++digit) {
    values[static_cast<unsigned char>("0123456789abcdef"[digit])] = static_cast<std::int8_t>(digit);
    values[static_cast<unsigned char>("0123456789ABCDEF"[digit])] = static_cast<std::int8_t>(digit);
  }
  return values;
}();

// Behind a backslash.
constexpr Meanings kShortEscapes = [] {
  constexpr std::string_view kLetters = "\"\\/bfnrt";
  constexpr std::string_view kMeant = "\"\\/\b\f\n\r\t";
  Meanings meanings{};
  meanings.fill(-1);
  for (std::size_t i = 0; i < kLetters.size(); ++i) {
    meanings[static_cast<unsigned char>(kLetters[i])] = static_cast<std::int8_t>(kMeant[i]);
  }
  return meanings;
}();

// The four digits of an escape.
Character unit(const char* at, const char* end) noexcept {
  if (end - at < kHexDigits) {
    return {};
  }
  const auto digit = [&](std::ptrdiff_t i) { return int{kHexValues[static_cast<unsigned char>(at[i])]}; };
  const int high = digit(0) << 4 | digit(1);
  const int low = digit(2) << 4 | digit(3);
  if ((high | low) < 0) {
    return {};
  }
  return {static_cast<char32_t>(high << 8 | low), at + kHexDigits};
}

Character unicode_escape(const char* at, const char* end) noexcept {
  const Character first = unit(at, end);
  if (first.next == nullptr || first.code < kHighSurrogates || first.code >= kLowSurrogates || end - first.next < 2 ||
      first.next[0] != '\\' || first.next[1] != 'u') {
    return first;
  }
  const Character second = unit(first.next + 2, end);
  if (second.next == nullptr) {
    return {};
  }
  if (second.code < kLowSurrogates || second.code >= kSurrogatesEnd) {
    return first;
  }
  return {0x10000 + ((first.code - kHighSurrogates) << 10U) + (second.code - kLowSurrogates), second.next};
}

// What follows a backslash.
Character escape(const char* at, const char* end) noexcept {
  if (at == end) {
    return {};
  }
  if (*at == 'u') {
    return unicode_escape(at + 1, end);
  }
  const std::int8_t meant = kShortEscapes[static_cast<unsigned char>(*at)];
  return meant < 0 ? Character{} : Character{static_cast<char32_t>(meant), at + 1};
}

// One character beyond ASCII.
Character wide(const char* at, const char* end) noexcept {
  const auto byte = [&](std::ptrdiff_t i) { return static_cast<unsigned>(static_cast<unsigned char>(at[i])); };
  const auto follows = [&](std::ptrdiff_t i) { return (byte(i) & 0xC0U) == 0x80U; };
  const unsigned first = byte(0);
  if (first < 0xE0) {
    if (first < 0xC2 || end - at < 2 || !follows(1)) {
      return {};
    }
    return {(first & 0x1FU) << 6U | (byte(1) & 0x3FU), at + 2};
  }
  if (first < 0xF0) {
    if (end - at < 3 || !follows(1) || !follows(2)) {
      return {};
    }
    const char32_t code = (first & 0x0FU) << 12U | (byte(1) & 0x3FU) << 6U | (byte(2) & 0x3FU);
    const bool surrogate = code >= kHighSurrogates && code < kSurrogatesEnd;
    return code < 0x800 || surrogate ? Character{} : Character{code, at + 3};
  }
  if (first > 0xF4 || end - at < 4 || !follows(1) || !follows(2) || !follows(3)) {
    return {};
  }
  const char32_t code = (first & 0x07U) << 18U | (byte(1) & 0x3FU) << 12U | (byte(2) & 0x3FU) << 6U | (byte(3) & 0x3FU);
  return code < 0x10000 || code > 0x10FFFF ? Character{} : Character{code, at + 4};
}

// The character at a byte that is not plain, in a string that does not end here.
Character special(const char* at, const char* end) noexcept {
  if (*at == '\\') {
    return escape(at + 1, end);
  }
  return static_cast<unsigned char>(*at) < 0x80 ? Character{} : wide(at, end);
}

// Decodes plain ASCII until `from.out` has reached `limit`.
vectors::Decoding decode_plain(vectors::Decoding from, const char* end, const std::uint32_t* limit) noexcept {
  const char* const stop = plain_end(from.at, from.at + std::min(end - from.at, limit - from.out));
  return {stop, std::copy(from.at, stop, from.out)};
}

}  // namespace

[[gnu::flatten]] TextPart decode_text(const char* at, const char* end, TextBuffer& buffer) noexcept {
  const std::uint32_t* const limit = buffer.data() + buffer.size() - vectors::kDecodeSlack;
  const bool has_vectors = vectors::enabled();
  // A text has its other scripts either in UTF-8 or as escapes. The last such character says which loop suits it.
  auto* decode_run = has_vectors ? vectors::decode_utf8 : decode_plain;
  vectors::Decoding now{at, buffer.data()};
  while (now.at != end) {
    if (*now.at == '"' || now.out >= limit) {
      return {now.at, static_cast<std::size_t>(now.out - buffer.data()), *now.at == '"'};
    }
    if (is_plain(*now.at)) {
      *now.out++ = static_cast<unsigned char>(*now.at++);
    } else {
      const Character character = special(now.at, end);
      if (character.next == nullptr) {
        break;
      }
      if (has_vectors && character.code >= 0x80) {
        decode_run = *now.at == '\\' ? vectors::decode_escapes : vectors::decode_utf8;
      }
      *now.out++ = character.code;
      now.at = character.next;
    }
    if (now.at != end && (has_vectors || is_plain(*now.at))) {
      now = decode_run(now, end, limit);
    }
  }
  return {};
}

// Not inline, so that a recursive caller does not have the buffer on its stack.
[[gnu::noinline]] const char* text_end(const char* at, const char* end) noexcept {
  TextBuffer buffer;
  TextPart part = decode_text(at, end, buffer);
  while (part.end != nullptr && !part.is_last) {
    part = decode_text(part.end, end, buffer);
  }
  return part.end;
}

}  // namespace peercore::wire::json
