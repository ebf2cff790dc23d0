#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>

#include "peercore/base/big_endian.hpp"

namespace peercore {

/// The eight lower-case digits of a number as characters, the first in the highest byte.
[[nodiscard]] constexpr std::uint64_t hex_digits(std::uint32_t number) noexcept {
  constexpr std::uint64_t kOnes = 0x0101010101010101U;
  std::uint64_t digits = number;  // each gets a byte of its own
  digits = (digits | digits << 16U) & 0x0000FFFF0000FFFFU;
  digits = (digits | digits << 8U) & 0x00FF00FF00FF00FFU;
  digits = (digits | digits << 4U) & 0x0F0F0F0F0F0F0F0FU;
  const std::uint64_t letters = (digits + 6 * kOnes) >> 4U & kOnes;  // 1 where it is above 9
  return digits + '0' * kOnes + ('a' - '0' - 10) * letters;
}

/// Writes the last `Digits` digits of a number, the highest first; returns where they end.
template <std::size_t Digits>
inline char* put_hex(char* at, std::uint64_t value) noexcept {
  constexpr std::size_t kMaxDigits = 8;
  if constexpr (Digits > kMaxDigits) {
    at = put_hex<Digits - kMaxDigits>(at, value >> 32U);
  }
  return put_number<std::min(Digits, kMaxDigits)>(at, hex_digits(static_cast<std::uint32_t>(value)));
}

/// Two digits for each byte.
[[nodiscard]] inline std::string to_hex(std::string_view bytes) {
  std::string text(2 * bytes.size(), '0');
  char* at = text.data();
  for (const char byte : bytes) {
    at = put_hex<2>(at, static_cast<std::uint8_t>(byte));
  }
  return text;
}

}  // namespace peercore
