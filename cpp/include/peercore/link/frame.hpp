#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <string_view>

#include "peercore/link/message.hpp"
#include "peercore/link/varint.hpp"

namespace peercore::link {

/// The first byte of a frame (docs/internals/formats/wire_format.md).
enum class FrameKind : std::uint8_t {
  hello = 0x01,       ///< size, hello
  ping = 0x02,        ///< number
  pong = 0x03,        ///< the ping's number
  rekey = 0x04,       ///< the next record has a new key; last of its record
  leaving = 0x05,     ///< reason
  drained = 0x06,     ///< only acknowledgements follow
  end = 0x07,         ///< reason; nothing follows
  packed = 0x08,      ///< + `Packing`: a data frame whose bytes are compressed
  timed_pong = 0x0B,  ///< the ping's number, microseconds at its arrival
  data = 0x10,        ///< + lane: size, bytes
  awaited = 0x14,     ///< the same, to be acknowledged at once
  report = 0x18,      ///< + lane: bytes taken, bytes allowed, both since the last report
  ignorable = 0x80,   ///< 0x80 to 0xBF, of later versions: size, bytes
};

/// What a `packed` frame may refer to.
enum class Packing : std::uint8_t {
  fresh = 0,      ///< nothing
  continued = 1,  ///< the frames since the last `fresh` one, which are of the same message
  shared = 2,     ///< the link's earlier `shared` frames
};

/// The first byte of a `data`, `awaited` or `report` frame. The further lanes have 16 numbers for each, from 0x20.
[[nodiscard]] constexpr std::uint8_t first_byte(FrameKind kind, std::size_t lane) noexcept {
  const auto basic = static_cast<std::size_t>(kind);
  return static_cast<std::uint8_t>(lane + (lane < kBasicLanes ? basic : 0x20 + (basic - 0x10) * 4));
}

struct FrameHead {
  FrameKind kind;
  std::size_t lane;
};
/// The reverse. Any other byte comes back as the kind.
[[nodiscard]] constexpr FrameHead read_first_byte(std::uint8_t byte) noexcept {
  if (byte >= 0x10 && byte < 0x1C) {
    return {static_cast<FrameKind>(byte & 0xFCU), byte & 0x03U};
  }
  if (const std::size_t lane = byte & 0x0FU; byte >= 0x20 && byte < 0x50 && lane >= kBasicLanes && lane < kLanes) {
    return {static_cast<FrameKind>(0x10 + ((byte - 0x20U) >> 4U) * 4), lane};
  }
  return {static_cast<FrameKind>(byte), 0};
}

/// Each side's first frame: where the session resumes on the new link.
struct Hello {
  struct LaneState {
    std::uint64_t first = 0;     ///< sender's stream: the oldest position still buffered
    std::uint64_t taken = 0;     ///< receiver's stream: end of the last complete message
    std::uint64_t received = 0;  ///< receiver's stream: end of all received bytes
    std::uint64_t window = 0;    ///< credit beyond `received`
  };

  SessionId session{};
  SessionId known{};  ///< the receiver's session id as last seen, or zeros
  /// Counts the leader's hellos. The link with the highest number carries the session.
  std::uint64_t turn = 0;
  std::array<LaneState, kLanes> lanes{};

  static constexpr std::size_t kMaxBytes = 2 * sizeof(SessionId) + kMaxVarint * (1 + 4 * kLanes);
};

/// Writes the frame's body; returns its end.
char* write_hello(const Hello& hello, char* out) noexcept;
/// False when truncated. Trailing bytes are reserved for later versions.
[[nodiscard]] bool read_hello(std::string_view bytes, Hello& out) noexcept;

}  // namespace peercore::link
