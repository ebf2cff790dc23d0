#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>

namespace peercore {

/// Appends a JSON string exactly as Python's json.dumps writes it: in ASCII, with escapes for all else. `text` is valid
/// UTF-8.
void append_json_string(std::string_view text, std::string& out);

/// Bytes of the longest escape: a pair of surrogates.
inline constexpr std::size_t kMaxJsonEscapeBytes = 12;
/// Writes the escape for a character that such a string does not have as it is; returns its end.
char* put_json_escape(char* at, std::uint32_t character) noexcept;

}  // namespace peercore
