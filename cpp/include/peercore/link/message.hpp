#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <string_view>

namespace peercore::link {

enum class MessageKind : std::uint8_t {
  one_way = 0,
  request = 1,  ///< is answered by a `reply` or a `failure` with its request id
  reply = 2,
  failure = 3,  ///< the payload says what went wrong
};

/// The end of a payload that is sent from where it lies. The owner is kept until the peer has it.
struct Tail {
  std::string_view bytes;
  std::shared_ptr<const void> owner;
};

/// One message between two nodes. Views: whoever made them keeps the bytes.
struct Message {
  MessageKind kind = MessageKind::one_way;
  std::uint64_t request_id = 0;  ///< chosen by who asks; not sent with a `one_way`
  std::string_view type;         ///< at most `kMaxTypeBytes`
  std::string_view payload;
  /// Goes before all that are not. Above `kMostUrgent` bytes of payload it makes no difference.
  bool urgent = false;
  /// What is in it was encrypted by somebody else: no attempt to compress it.
  bool encrypted = false;
  /// What follows `payload`, as a part of it, and is not compressed. A message that arrives has its payload in one
  /// piece unless there is a Landing.
  const Tail* tail = nullptr;

  [[nodiscard]] std::size_t payload_bytes() const noexcept {
    return payload.size() + (tail != nullptr ? tail->bytes.size() : 0);
  }
};

inline constexpr std::size_t kMaxTypeBytes = 255;
/// One limit for all nodes: what was queued before the peer was known can always be taken by it.
inline constexpr std::size_t kMaxPayloadBytes = std::size_t{64} << 20U;

/// Messages go in lanes by their size, and a lane keeps their order. So a large message holds up those of its own size
/// at most, and none an urgent one. Who wants a total order awaits acknowledgements, or names the lane (SendOptions).
enum class Lane : std::uint8_t {
  small = 0,   ///< up to `kSmallMessage` bytes
  large = 1,   ///< up to `kLargeMessage`
  huge = 2,    ///< beyond
  urgent = 3,  ///< up to `kSmallMessage` bytes
};
inline constexpr std::size_t kLanes = 4;
[[nodiscard]] constexpr bool takes_small_only(Lane lane) noexcept {
  return lane == Lane::small || lane == Lane::urgent;
}

/// Bytes of one message as it is sent, its header included.
inline constexpr std::size_t kSmallMessage = std::size_t{64} << 10U;
inline constexpr std::size_t kLargeMessage = std::size_t{4} << 20U;
/// Leaves room for the header.
inline constexpr std::size_t kMostUrgent = 65'000;

/// Names one life of a session. 16 random bytes.
using SessionId = std::array<std::uint8_t, 16>;

/// Where a message ends in its lane. Grows with every message; a message is acknowledged when its lane is acknowledged
/// up to there or further: `message.end <= acknowledged.end`.
struct Place {
  Lane lane = Lane::small;
  std::uint64_t end = 0;
  /// For `Session::withdraw`: the message's bytes behind its size, and the session that counted them.
  std::size_t body_bytes = 0;
  SessionId session{};
};

}  // namespace peercore::link
