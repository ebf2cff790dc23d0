#include "peercore/link/message_format.hpp"

#include "peercore/base/short_text.hpp"

namespace peercore::link {
namespace {

constexpr std::uint8_t kKindBits = 0x03;
constexpr std::uint8_t kPackedBit = 0x04;

}  // namespace

MessageHead::MessageHead(const Message& message, std::optional<std::size_t> unpacked_bytes) noexcept
    : message_(message),
      unpacked_bytes_(unpacked_bytes),
      body_(1 + (message.kind == MessageKind::one_way ? 0 : varint_bytes(message.request_id)) + 1 +
            message.type.size() + (unpacked_bytes ? varint_bytes(*unpacked_bytes) : 0) + message.payload_bytes()) {}

char* MessageHead::write(char* out) const noexcept {
  out = put_varint(out, body_);
  *out++ = static_cast<char>(static_cast<unsigned>(message_.kind) | (unpacked_bytes_ ? kPackedBit : 0U));
  if (message_.kind != MessageKind::one_way) {
    out = put_varint(out, message_.request_id);
  }
  *out++ = static_cast<char>(message_.type.size());
  out = copy_text(out, message_.type);
  return unpacked_bytes_ ? put_varint(out, *unpacked_bytes_) : out;
}

std::optional<std::array<char, 3>> withdrawn_head(std::size_t body_bytes) noexcept {
  std::array<char, 3> head{static_cast<char>(MessageKind::failure), 0, 0};
  if (body_bytes < head.size() || body_bytes - head.size() > kMaxPayloadBytes + kMaxTypeBytes) {
    return std::nullopt;
  }
  if (body_bytes - head.size() > kMaxPayloadBytes) {
    head.back() = static_cast<char>(kMaxTypeBytes);  // the excess over a payload counts as the type
  }
  return head;
}

Violation read_message(std::string_view body, ReceivedMessage& out) noexcept {
  Reader reader(body);
  const std::uint8_t first = reader.byte();
  out.message.kind = static_cast<MessageKind>(first & kKindBits);
  out.message.request_id = out.message.kind == MessageKind::one_way ? 0 : reader.varint();
  out.message.type = reader.take(reader.byte());
  out.unpacked_bytes.reset();
  if ((first & kPackedBit) != 0) {
    out.unpacked_bytes = reader.varint();
  }
  out.message.payload = reader.rest();
  const bool known = (first & ~unsigned{kKindBits | kPackedBit}) == 0;
  return known && !reader.failed() && out.message.payload.size() <= kMaxPayloadBytes ? Violation::none
                                                                                     : Violation::message_broken;
}

}  // namespace peercore::link
