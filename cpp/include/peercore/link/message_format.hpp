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

/// Bytes before a payload, at most: size, kind, request id, type with its length, size before compression.
inline constexpr std::size_t kMaxHeadBytes = 4 + 1 + kMaxVarint + 1 + kMaxTypeBytes + 4;
inline constexpr std::size_t kMaxMessageBytes = kMaxHeadBytes + kMaxPayloadBytes;
/// Enough for the size of any message.
inline constexpr std::size_t kMaxSizeBytes = 4;
static_assert(varint_bytes(kMaxMessageBytes) <= kMaxSizeBytes);
static_assert(kMostUrgent + kMaxHeadBytes <= kSmallMessage);

/// The head of one message in a lane. The payload follows it.
class MessageHead {
 public:
  /// `message.payload` is as it is sent. `unpacked_bytes`: its size before it was compressed, if it was.
  MessageHead(const Message& message, std::optional<std::size_t> unpacked_bytes) noexcept;

  [[nodiscard]] const Message& message() const noexcept { return message_; }
  [[nodiscard]] std::size_t bytes() const noexcept { return varint_bytes(body_) + body_ - message_.payload_bytes(); }
  /// With the payload.
  [[nodiscard]] std::size_t message_bytes() const noexcept { return varint_bytes(body_) + body_; }
  /// Without the size in front.
  [[nodiscard]] std::size_t body_bytes() const noexcept { return body_; }
  /// Writes `bytes()` bytes; returns the place after them.
  char* write(char* out) const noexcept;

 private:
  const Message& message_;
  std::optional<std::size_t> unpacked_bytes_;
  std::size_t body_;
};

/// Written over the beginning of a body, this makes it the failure of request 0. No request has that id, so the
/// receiver drops the message unread. Nothing for a body that would be no valid message then.
[[nodiscard]] std::optional<std::array<char, 3>> withdrawn_head(std::size_t body_bytes) noexcept;

/// A message as it came: `payload` is still compressed if `unpacked_bytes` is there.
struct ReceivedMessage {
  Message message;
  std::optional<std::size_t> unpacked_bytes;
};

/// Reads what follows the size: the body of a message.
[[nodiscard]] Violation read_message(std::string_view body, ReceivedMessage& out) noexcept;

}  // namespace peercore::link
