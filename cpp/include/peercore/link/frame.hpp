#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <string_view>

#include "peercore/link/message.hpp"
#include "peercore/link/varint.hpp"

namespace peercore::link {

/// First byte of a frame (docs/wire_format.md). The lane is added where one is meant.
enum class FrameKind : std::uint8_t {
  greeting = 0x01,   ///< size, greeting
  ping = 0x02,       ///< number
  pong = 0x03,       ///< the ping's number
  rekey = 0x04,      ///< the next record has a new key; last of its record
  leaving = 0x05,    ///< reason
  drained = 0x06,    ///< the sender has nothing more to say but acknowledgements
  end = 0x07,        ///< reason; nothing follows
  data = 0x10,       ///< + lane: size, bytes
  awaited = 0x14,    ///< the same, to be acknowledged at once
  report = 0x18,     ///< + lane: bytes taken, bytes allowed, both since the last report
  ignorable = 0x80,  ///< 0x80 to 0xBF, of later versions: size, bytes
};

/// How a session goes on over a new link: each side's first frame.
struct Greeting {
  struct LaneState {
    std::uint64_t first = 0;     ///< of the sender's own stream: what it still has begins here
    std::uint64_t taken = 0;     ///< of the other's stream: messages complete and handed on
    std::uint64_t received = 0;  ///< all that has come
    std::uint64_t window = 0;    ///< what may come beyond
  };

  SessionId session{};
  SessionId known{};  ///< the other's session, as far as the sender knows one; zeros if not
  /// Counts the links on which the leading side has greeted. The highest is the one that carries the session.
  std::uint64_t turn = 0;
  std::array<LaneState, kLanes> lanes{};

  static constexpr std::size_t kMaxBytes = 2 * sizeof(SessionId) + kMaxVarint * (1 + 4 * kLanes);
};

/// Writes the greeting without kind and size; returns the place after it.
char* write_greeting(const Greeting& greeting, char* out) noexcept;
/// False when bytes are missing. What follows is for later versions.
[[nodiscard]] bool read_greeting(std::string_view bytes, Greeting& out) noexcept;

}  // namespace peercore::link
