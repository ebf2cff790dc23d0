#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <string_view>

#include "peercore/link/message.hpp"
#include "peercore/link/varint.hpp"

namespace peercore::link {

/// The first byte of a frame (docs/formats/wire_format.md).
enum class FrameKind : std::uint8_t {
  hello = 0x01,      ///< size, hello
  ping = 0x02,       ///< number
  pong = 0x03,       ///< the ping's number
  rekey = 0x04,      ///< the next record has a new key; last of its record
  leaving = 0x05,    ///< reason
  drained = 0x06,    ///< only acknowledgements follow
  end = 0x07,        ///< reason; nothing follows
  data = 0x10,       ///< + lane: size, bytes
  awaited = 0x14,    ///< the same, to be acknowledged at once
  report = 0x18,     ///< + lane: bytes taken, bytes allowed, both since the last report
  ignorable = 0x80,  ///< 0x80 to 0xBF, of later versions: size, bytes
};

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
