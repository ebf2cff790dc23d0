#pragma once

#include <cstddef>
#include <cstdint>

#include "peercore/wire/json/escape.hpp"

// The vector loops behind `decode_text` and `escape_text`. They use AVX2, which is detected at run time.
//
// Each loop converts a run of common characters, and stops before the first one that it does not handle. It never
// reports an error. The portable code converts that character, so it alone decides what is malformed.
namespace peercore::wire::json::vectors {

/// Whether the loops are in use. If not, they must not be called.
[[nodiscard]] bool enabled() noexcept;
/// Turns the loops off, or on again where the processor has them, so that tests reach both paths. Thread-safe.
void enable(bool wanted) noexcept;

/// Code points that a decoding loop may write beyond its limit.
inline constexpr std::size_t kDecodeSlack = 32;

/// How far a conversion has got.
template <class From, class To>
struct Progress {
  const From* at;
  To* out;
};
using Decoding = Progress<char, std::uint32_t>;

/// Decodes plain ASCII, and UTF-8 of two or three bytes, from [from.at, end) until `from.out` has reached `limit`.
[[nodiscard]] Decoding decode_utf8(Decoding from, const char* end, const std::uint32_t* limit) noexcept;
/// The same for plain ASCII, and `\uXXXX` escapes other than surrogates.
[[nodiscard]] Decoding decode_escapes(Decoding from, const char* end, const std::uint32_t* limit) noexcept;

/// Writes the characters of [from.at, end) that need no escape in `encoding`, up to U+FFFE. `from.out` has their
/// `escape_room`. `Char` is std::uint8_t, std::uint16_t or std::uint32_t.
template <class Char>
[[nodiscard]] Progress<Char, char> encode(Progress<Char, char> from, const Char* end, Encoding encoding) noexcept;

}  // namespace peercore::wire::json::vectors
