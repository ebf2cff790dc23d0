#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string_view>

#include "peercore/link/message.hpp"
#include "peercore/link/varint.hpp"
#include "peercore/link/violation.hpp"

namespace peercore::link {

/// The maximum header: size, kind, request id, type with its length, uncompressed size.
inline constexpr std::size_t kMaxHeadBytes = 4 + 1 + kMaxVarint + 1 + kMaxTypeBytes + 4;
inline constexpr std::size_t kMaxMessageBytes = kMaxHeadBytes + kMaxPayloadBytes;
/// Enough for the size of any message.
inline constexpr std::size_t kMaxSizeBytes = 4;
static_assert(varint_bytes(kMaxMessageBytes) <= kMaxSizeBytes);
static_assert(kMaxUrgent + kMaxHeadBytes <= kSmallMessage);

/// The header of a message in a lane.
class MessageHead {
 public:
  /// `unpacked_bytes`: the original size, if `message.payload` is compressed.
  MessageHead(const Message& message, std::optional<std::size_t> unpacked_bytes) noexcept;

  [[nodiscard]] const Message& message() const noexcept { return message_; }
  [[nodiscard]] std::size_t bytes() const noexcept { return varint_bytes(body_) + body_ - message_.payload_bytes(); }
  /// With the payload.
  [[nodiscard]] std::size_t message_bytes() const noexcept { return varint_bytes(body_) + body_; }
  /// Without the size in front.
  [[nodiscard]] std::size_t body_bytes() const noexcept { return body_; }
  /// Writes `bytes()` bytes; returns their end.
  char* write(char* out) const noexcept;

 private:
  const Message& message_;
  std::optional<std::size_t> unpacked_bytes_;
  std::size_t body_;
};

/// Overwriting a body's start with this turns it into a failure for request 0, which the receiver drops. nullopt if the
/// result would be invalid.
[[nodiscard]] std::optional<std::array<char, 3>> withdrawn_head(std::size_t body_bytes) noexcept;

/// `payload` is still compressed if `unpacked_bytes` is set.
struct ReceivedMessage {
  Message message;
  std::optional<std::size_t> unpacked_bytes;
};

/// Reads what follows the size: the body of a message.
[[nodiscard]] Violation read_message(std::string_view body, ReceivedMessage& out) noexcept;

}  // namespace peercore::link
