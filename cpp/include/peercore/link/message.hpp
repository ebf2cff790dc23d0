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

/// The end of a payload, sent without copying. `owner` is kept until the peer acknowledges it.
struct Tail {
  std::string_view bytes;
  std::shared_ptr<const void> owner;
};

/// One message between two nodes. The views do not own their bytes.
struct Message {
  MessageKind kind = MessageKind::one_way;
  std::uint64_t request_id = 0;  ///< chosen by the requester; not sent with a `one_way`
  std::string_view type;         ///< at most `kMaxTypeBytes`
  std::string_view payload;
  /// Overtakes other messages. Ignored above `kMaxUrgent` bytes of payload.
  bool urgent = false;
  /// The payload is already encrypted, so compression is skipped.
  bool encrypted = false;
  /// An uncompressed continuation of `payload`. A received message has one only with a `TailAllocator`.
  const Tail* tail = nullptr;

  [[nodiscard]] std::size_t payload_bytes() const noexcept {
    return payload.size() + (tail != nullptr ? tail->bytes.size() : 0);
  }
};

inline constexpr std::size_t kMaxTypeBytes = 255;
/// The same on every node, so that a message queued before the handshake is always accepted.
inline constexpr std::size_t kMaxPayloadBytes = std::size_t{64} << 20U;

/// Messages are assigned to lanes by size, and each lane is ordered, so a large message never blocks a small or urgent
/// one. For a total order, await acknowledgements or choose the lane (SendOptions).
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

/// Sizes on the wire, header included.
inline constexpr std::size_t kSmallMessage = std::size_t{64} << 10U;
inline constexpr std::size_t kLargeMessage = std::size_t{4} << 20U;
/// Leaves room for the header.
inline constexpr std::size_t kMaxUrgent = 65'000;

/// 16 random bytes, new for each incarnation of a session.
using SessionId = std::array<std::uint8_t, 16>;

/// A message's end position in its lane. It is acknowledged when `message.end <= acknowledged.end`.
struct Place {
  Lane lane = Lane::small;
  std::uint64_t end = 0;
  /// For `Session::withdraw`: the size of the body, and the session that the position belongs to.
  std::size_t body_bytes = 0;
  SessionId session{};
};

}  // namespace peercore::link
