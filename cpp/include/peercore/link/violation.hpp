#pragma once

#include <cstddef>
#include <cstdint>

namespace peercore::link {

/// What a peer can do that the wire format does not allow. Each ends the link with Errc::link_protocol and is counted.
enum class Violation : std::uint8_t {
  none = 0,
  record_size,          ///< a record longer than allowed, or without room for anything
  record_forged,        ///< a record that does not open: altered, lost, repeated or moved
  frame_unknown,        ///< a kind of frame that may not be ignored
  frame_cut,            ///< a frame longer than its record, or with a number that is none
  frame_early,          ///< a frame before the greeting, or a second greeting
  rekey_misplaced,      ///< frames after a change of the key in the same record
  greeting_broken,      ///< a greeting that does not parse or fit what both sides know
  gap,                  ///< the peer goes on after bytes that it never sent
  beyond_credit,        ///< more than this side allowed
  acknowledged_unsent,  ///< an acknowledgement of what was never sent
  acknowledged_part,    ///< an acknowledgement that ends within a message
  credit_overflow,      ///< more allowed than numbers can count
  message_size,         ///< a message larger than its lane allows, or than any may be
  message_broken,       ///< a message whose head does not parse
  payload_broken,       ///< a compressed payload that does not decode to the size it states
  payload_bomb,         ///< one that would be far larger than what was sent
  payload_unreadable,   ///< a type or payload that the link's owner cannot decode (`Link::reject`)
};
inline constexpr std::size_t kViolations = 18;

/// For people, and for the peer.
[[nodiscard]] const char* text_of(Violation violation) noexcept;

}  // namespace peercore::link
