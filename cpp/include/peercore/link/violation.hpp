#pragma once

#include <cstddef>
#include <cstdint>

namespace peercore::link {

/// Protocol violations. Each ends the link with Errc::link_protocol and is counted.
enum class Violation : std::uint8_t {
  none = 0,
  record_size,      ///< too long or too short
  record_forged,    ///< altered, lost, replayed or reordered
  frame_unknown,    ///< and not ignorable
  frame_cut,        ///< longer than its record, or an invalid varint
  frame_early,      ///< before the hello, or a second hello
  rekey_misplaced,  ///< not the last frame of its record
  hello_invalid,    ///< malformed or inconsistent with the session
  gap,              ///< the peer resumes after unsent bytes
  beyond_credit,
  acknowledged_unsent,
  acknowledged_part,  ///< ends inside a message
  credit_overflow,
  message_size,        ///< too large for its lane
  message_broken,      ///< invalid header
  payload_broken,      ///< does not decompress to its declared size
  payload_bomb,        ///< exceeds the decompression limit
  payload_unreadable,  ///< rejected by the owner (`Link::reject`)
};
inline constexpr std::size_t kViolations = 18;

[[nodiscard]] const char* text_of(Violation violation) noexcept;

}  // namespace peercore::link
