#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <string_view>

#include "peercore/bandwidth/priority.hpp"

namespace peercore::link {

using bandwidth::Priority;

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
  Priority priority = Priority::normal;
  /// False for a secret, or for what is encrypted already. Not set in a received message.
  bool compress = true;
  /// An uncompressed continuation of `payload`. A received message has one only with a `TailAllocator`.
  const Tail* tail = nullptr;
  /// False if the sender fails on a full queue. See `Settings::senders_wait`.
  bool sender_waits = true;

  [[nodiscard]] std::size_t payload_bytes() const noexcept {
    return payload.size() + (tail != nullptr ? tail->bytes.size() : 0);
  }
};

/// A request with this bit in its id gets an uncompressed response.
inline constexpr std::uint64_t kUncompressedResponse = std::uint64_t{1} << 62U;

inline constexpr std::size_t kMaxTypeBytes = 255;
/// The same on every node, so that a message queued before the handshake is always accepted.
inline constexpr std::size_t kMaxPayloadBytes = std::size_t{64} << 20U;

/// Messages are assigned to lanes by priority and size, and each lane is ordered, so a large message never blocks a
/// small or more urgent one. For a total order, await acknowledgements or choose the lane (SendOptions).
enum class Lane : std::uint8_t {
  small = 0,   ///< normal, up to `kSmallMessage` bytes
  large = 1,   ///< normal, up to `kLargeMessage`
  huge = 2,    ///< normal, beyond
  urgent = 3,  ///< critical, up to `kSmallMessage` bytes
  urgent_large,
  high,
  high_large,
  low,
  low_large,
  background,
  background_large,
};
inline constexpr std::size_t kLanes = 11;
/// The first lanes. Most sessions use no others, and their frames have kinds of their own.
inline constexpr std::size_t kBasicLanes = 4;

/// The lanes of a priority are neighbours, and the first is for small messages.
struct LaneRange {
  std::size_t first;
  std::size_t count;
};
[[nodiscard]] constexpr LaneRange lanes_of(Priority priority) noexcept {
  constexpr std::array<LaneRange, bandwidth::kPriorities> kRanges{{{3, 2}, {5, 2}, {0, 3}, {7, 2}, {9, 2}}};
  return kRanges[static_cast<std::size_t>(priority)];
}
[[nodiscard]] constexpr Priority priority_of(Lane lane) noexcept {
  using enum Priority;
  constexpr std::array<Priority, kLanes> kOfLane{normal, normal, normal, critical,   critical,  high,
                                                 high,   low,    low,    background, background};
  return kOfLane[static_cast<std::size_t>(lane)];
}
[[nodiscard]] constexpr bool takes_small_only(Lane lane) noexcept {
  return lanes_of(priority_of(lane)).first == static_cast<std::size_t>(lane);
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
