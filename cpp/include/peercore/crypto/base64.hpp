#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

namespace peercore::crypto {

/// Standard base64 with padding (RFC 4648, section 4).
[[nodiscard]] std::string base64_encode(std::string_view bytes);

/// Decodes exactly `size` bytes. Accepts only the canonical encoding (RFC 4648, section 3.5), because v1.2's lenient
/// decoding gave one signature many encodings. On failure `out` is unspecified.
[[nodiscard]] bool base64_decode(std::string_view text, std::uint8_t* out, std::size_t size) noexcept;

template <std::size_t Size>
[[nodiscard]] bool base64_decode(std::string_view text, std::array<std::uint8_t, Size>& out) noexcept {
  return base64_decode(text, out.data(), Size);
}

/// The same for any length; nullopt on failure.
[[nodiscard]] std::optional<std::string> base64_decode(std::string_view text);

}  // namespace peercore::crypto
