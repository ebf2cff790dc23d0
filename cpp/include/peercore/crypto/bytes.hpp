#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <string_view>

namespace peercore::crypto {

/// Variable-length bytes are passed as std::string_view; digests, keys and signatures are fixed-size arrays.
template <std::size_t Size>
[[nodiscard]] std::string_view view_of(const std::array<std::uint8_t, Size>& bytes) noexcept {
  return {reinterpret_cast<const char*>(bytes.data()), Size};
}

[[nodiscard]] inline const std::uint8_t* data_of(std::string_view bytes) noexcept {
  return reinterpret_cast<const std::uint8_t*>(bytes.data());
}

}  // namespace peercore::crypto
