#pragma once

#include <cstddef>
#include <cstdint>

#include "peercore/base/big_endian.hpp"

// The first bytes of a data item (RFC 8949, section 3): its major type and a number, in the fewest bytes, as
// deterministic encoding wants them. Inline, because most items are nothing else.
namespace peercore::wire::cbor {

enum class Major : std::uint8_t {
  positive,  ///< the number itself
  negative,  ///< -1 minus the number
  bytes,     ///< of that length
  text,      ///< of that length in bytes of UTF-8
  array,     ///< of as many items
  map,       ///< of as many pairs of items
  tag,       ///< of the item that follows
  simple,    ///< false, true, null, or a floating-point number
};

inline constexpr std::size_t kMaxHeadBytes = 9;

/// Values of the low five bits of the first byte.
inline constexpr std::uint8_t kOneByteFollows = 24;
inline constexpr std::uint8_t kTwoBytesFollow = 25;
inline constexpr std::uint8_t kFourBytesFollow = 26;
inline constexpr std::uint8_t kEightBytesFollow = 27;
inline constexpr std::uint8_t kIndefinite = 31;

inline constexpr std::uint8_t kFalse = 20;
inline constexpr std::uint8_t kTrue = 21;
inline constexpr std::uint8_t kNull = 22;

/// Tags that mean something here (RFC 8949, section 3.4; 258: IANA's registry).
inline constexpr std::uint64_t kTimeText = 0;
inline constexpr std::uint64_t kTimeNumber = 1;
inline constexpr std::uint64_t kPositiveBig = 2;
inline constexpr std::uint64_t kNegativeBig = 3;
inline constexpr std::uint64_t kSet = 258;

[[nodiscard]] constexpr char first_byte(Major major, std::uint8_t low) noexcept {
  return static_cast<char>(static_cast<unsigned>(major) << 5U | low);
}

/// Writes at most `kMaxHeadBytes` bytes; returns where they end.
inline char* put_head(char* at, Major major, std::uint64_t number) noexcept {
  if (number < kOneByteFollows) {
    *at = first_byte(major, static_cast<std::uint8_t>(number));
    return at + 1;
  }
  if (number <= 0xFF) {
    *at = first_byte(major, kOneByteFollows);
    return put_number<1>(at + 1, number);
  }
  if (number <= 0xFFFF) {
    *at = first_byte(major, kTwoBytesFollow);
    return put_number<2>(at + 1, number);
  }
  if (number <= 0xFFFF'FFFF) {
    *at = first_byte(major, kFourBytesFollow);
    return put_number<4>(at + 1, number);
  }
  *at = first_byte(major, kEightBytesFollow);
  return put_number<8>(at + 1, number);
}

}  // namespace peercore::wire::cbor
