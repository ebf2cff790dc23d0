#pragma once

#include <array>
#include <cstddef>
#include <cstdint>

// Reads the inside of a JSON string as Python's json module does. Control characters are errors, and so is invalid
// UTF-8, which includes surrogates and overlong forms. A pair of escaped surrogates is one character, and a lone one
// stands for itself.
namespace peercore::wire::json {

/// Room for the code points of one part of a string. Decoding in parts keeps them in the processor's fastest cache.
using TextBuffer = std::array<std::uint32_t, 4096>;

/// What `decode_text` has put into its buffer.
struct TextPart {
  const char* end = nullptr;   ///< where the next part begins, or the closing quote; null if the string is malformed
  std::size_t characters = 0;  ///< code points, with escapes resolved
  bool is_last = false;        ///< `end` is the closing quote
};

/// Decodes the next part of a string in [at, end). `at` follows the opening quote, or is the end of the previous part.
[[nodiscard]] TextPart decode_text(const char* at, const char* end, TextBuffer& buffer) noexcept;

/// The closing quote of the string that continues at `at`, or null if the string is malformed.
[[nodiscard]] const char* text_end(const char* at, const char* end) noexcept;

}  // namespace peercore::wire::json
