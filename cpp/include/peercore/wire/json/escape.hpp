#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

// Writes the inside of a JSON string, byte for byte as Python's json.dumps does.
namespace peercore::wire::json {

/// How characters beyond ASCII are written.
enum class Encoding {
  ascii,  ///< as `\uXXXX`, and DEL too: the default of json.dumps
  utf8,   ///< in UTF-8, as with `ensure_ascii=False`; only surrogates, which UTF-8 cannot hold, are escaped
};

/// Bytes of the longest form of a character: a pair of escaped surrogates.
inline constexpr std::size_t kMaxCharacterBytes = 12;

/// The room that `escape_text` needs for so many characters. It may overwrite all of it.
[[nodiscard]] constexpr std::size_t escape_room(std::size_t characters) noexcept {
  constexpr std::size_t kSlack = 32;  // for whole vectors
  return characters * kMaxCharacterBytes + kSlack;
}

/// Writes the code points `text` without quotes to `out`, which has `escape_room`. Returns the end of the result.
/// `Char` is std::uint8_t, std::uint16_t or std::uint32_t.
template <class Char>
[[nodiscard]] char* escape_text(std::span<const Char> text, Encoding encoding, char* out) noexcept;

}  // namespace peercore::wire::json
