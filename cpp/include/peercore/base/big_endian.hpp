#pragma once

#include <bit>
#include <cstddef>
#include <cstdint>
#include <cstring>

namespace peercore {

/// Between the order of the network and that of this machine.
[[nodiscard]] constexpr std::uint64_t big_endian(std::uint64_t value) noexcept {
  return std::endian::native == std::endian::big ? value : std::byteswap(value);
}

/// Writes the last `Size` bytes of a number, the highest first; returns where they end.
template <std::size_t Size>
inline char* put_number(char* at, std::uint64_t value) noexcept {
  const std::uint64_t ordered = big_endian(value << (64U - 8U * Size));
  std::memcpy(at, &ordered, Size);
  return at + Size;
}

/// Reads what `put_number` writes.
template <std::size_t Size>
[[nodiscard]] inline std::uint64_t get_number(const char* at) noexcept {
  std::uint64_t ordered = 0;
  std::memcpy(&ordered, at, Size);
  return big_endian(ordered) >> (64U - 8U * Size);
}

}  // namespace peercore
