#include "peercore/wire/websocket/codec.hpp"

#include <algorithm>
#include <optional>
#include <utility>

#include "peercore/base/assert.hpp"

namespace peercore::wire::websocket {
namespace {

constexpr std::uint8_t kContinuation = 0;

// A larger buffer is freed at the next ping, which idle connections get. Not earlier: a busy connection would need it
// again at once, and fresh memory costs more than everything else about a message.
constexpr std::size_t kKeptBytes = std::size_t{64} << 10U;

bool is_known(std::uint8_t opcode) noexcept { return opcode <= 2 || (opcode >= 8 && opcode <= 10); }

}  // namespace

bool is_close_code(std::uint16_t code) noexcept {
  return (code >= 1000 && code <= 1003) || (code >= 1007 && code <= 1014) || (code >= 3000 && code <= 4999);
}

// The part of the current frame's payload that one input contains, still masked.
struct WebSocketCodec::Chunk {
  std::string_view bytes;
  std::uint64_t offset;  // within the payload
  bool last;

  [[nodiscard]] bool first() const noexcept { return offset == 0; }
};

WebSocketCodec::WebSocketCodec(Role role, const CodecLimits& limits, MaskSource masks)
    : role_(role), limits_(limits), masks_(std::move(masks)) {}

WebSocketCodec::Event WebSocketCodec::next(std::string_view& input) {
  payload_ = {};
  Event event = Event::need_more;
  while (event == Event::need_more && !input.empty() && !has_ended()) {
    event = unread_bytes_ == 0 ? read_header(input) : read_payload(input);
  }
  if (has_ended()) {
    input = {};
  }
  return event;
}

WebSocketCodec::Event WebSocketCodec::read_header(std::string_view& input) {
  const FrameHeaderReader::Status status = headers_.read(input);
  if (status == FrameHeaderReader::Status::incomplete) {
    return Event::need_more;
  }
  if (status == FrameHeaderReader::Status::malformed) {
    return fail(Errc::websocket_protocol, kProtocolError, "a frame's length or a control frame's form is wrong");
  }
  unread_bytes_ = frame().payload_bytes;
  // An empty frame is already complete, so it must not wait for more input.
  return unread_bytes_ == 0 ? read_payload(input) : Event::need_more;
}

WebSocketCodec::Event WebSocketCodec::read_payload(std::string_view& input) {
  const std::size_t size = std::min<std::uint64_t>(unread_bytes_, input.size());
  const Chunk chunk{
      .bytes = input.substr(0, size),
      .offset = frame().payload_bytes - unread_bytes_,
      .last = size == unread_bytes_,
  };
  input.remove_prefix(size);
  unread_bytes_ -= size;
  if (chunk.first()) {
    if (const char* wrong = check_frame(); wrong != nullptr) {
      return fail(Errc::websocket_protocol, kProtocolError, wrong);
    }
  }
  return is_control(frame().opcode) ? on_control(chunk) : on_data(chunk);
}

// Returns why the current frame, whose header is well-formed, is not allowed here. Returns null if it is allowed.
const char* WebSocketCodec::check_frame() const noexcept {
  if (frame().has_reserved_bits) {
    return "a reserved bit is set, and no extension was agreed upon";
  }
  if (!is_known(frame().opcode)) {
    return "unknown opcode";
  }
  if (frame().mask.has_value() != (role_ == Role::server)) {
    return role_ == Role::server ? "a client's frame is not masked" : "a server's frame is masked";
  }
  if (!is_control(frame().opcode) && (frame().opcode == kContinuation) != (state_ != State::idle)) {
    return state_ != State::idle ? "a message begins before the last one ended" : "a continuation of no message";
  }
  return nullptr;
}

WebSocketCodec::Event WebSocketCodec::on_control(const Chunk& chunk) {
  if (chunk.first()) {
    control_.clear();
    if (state_ == State::idle && message_.capacity() > kKeptBytes) {
      message_.clear();
      message_.shrink_to_fit();
    }
  }
  append_payload(control_, chunk.bytes, frame().mask, chunk.offset);
  if (!chunk.last) {
    return Event::need_more;
  }
  payload_ = control_;
  switch (static_cast<Opcode>(frame().opcode)) {
    case Opcode::ping:
      return Event::ping;
    case Opcode::pong:
      return Event::pong;
    default:
      return on_close();
  }
}

WebSocketCodec::Event WebSocketCodec::on_close() {
  if (control_.empty()) {
    close_code_ = kNoStatus;
  } else if (control_.size() == 1) {
    return fail(Errc::websocket_protocol, kProtocolError, "a close frame of one byte");
  } else {
    const auto high = static_cast<std::uint8_t>(control_[0]);
    const auto low = static_cast<std::uint8_t>(control_[1]);
    close_code_ = static_cast<std::uint16_t>(high << 8U | low);
    payload_ = std::string_view(control_).substr(2);
    Utf8Check reason;
    if (!is_close_code(close_code_)) {
      return fail(Errc::websocket_protocol, kProtocolError, "a close code that may not be sent");
    }
    if (!reason.feed(payload_) || !reason.complete()) {
      return fail(Errc::websocket_protocol, kInvalidPayload, "the reason of a close frame is not UTF-8");
    }
  }
  state_ = State::closed;
  return Event::close;
}

WebSocketCodec::Event WebSocketCodec::on_data(const Chunk& chunk) {
  if (chunk.first() && frame().opcode != kContinuation) {
    state_ = static_cast<Opcode>(frame().opcode) == Opcode::text ? State::text : State::binary;
    utf8_.reset();
    message_.clear();
  }
  const bool is_text = state_ == State::text;
  PEERCORE_ASSERT((is_text || state_ == State::binary) && message_.size() <= limits_.message_bytes);
  // What the header announces counts: a message that is going to be too large is refused before it has come.
  if (chunk.first() && frame().payload_bytes > limits_.message_bytes - message_.size()) {
    return fail(Errc::websocket_too_large, kMessageTooBig, "a message is larger than the limit");
  }
  const bool done = frame().fin && chunk.last;
  // A message that arrives unmasked and in one piece is not copied.
  const bool in_place = done && message_.empty() && !frame().mask;
  if (!in_place) {
    append_payload(message_, chunk.bytes, frame().mask, chunk.offset);
  }
  const std::string_view message = in_place ? chunk.bytes : std::string_view(message_);
  const std::string_view added = message.substr(message.size() - chunk.bytes.size());
  if (is_text && !utf8_.feed(added)) {
    return fail(Errc::websocket_protocol, kInvalidPayload, "a text message is not UTF-8");
  }
  if (!done) {
    return Event::need_more;
  }
  payload_ = message;
  state_ = State::idle;
  if (is_text && !utf8_.complete()) {
    return fail(Errc::websocket_protocol, kInvalidPayload, "a text message ends inside a character");
  }
  return is_text ? Event::text : Event::binary;
}

WebSocketCodec::Event WebSocketCodec::fail(Errc code, std::uint16_t close_code, const char* what) {
  state_ = State::failed;
  payload_ = {};
  close_code_ = close_code;
  error_ = Error{code, what};
  return Event::error;
}

Result<void> WebSocketCodec::append(std::string& out, Opcode opcode, std::string_view payload) {
  if (close_sent_) {
    return Error{Errc::connection_lost, "the WebSocket is closing"};
  }
  if (is_control(static_cast<std::uint8_t>(opcode)) && payload.size() > kControlBytes) {
    return Error{Errc::invalid_argument, "a control frame carries at most 125 bytes"};
  }
  append_frame(out, opcode, payload);
  return {};
}

Result<void> WebSocketCodec::append_close(std::string& out, std::uint16_t code, std::string_view reason) {
  if (code != kNoStatus && !is_close_code(code)) {
    return Error{Errc::invalid_argument, "close code " + std::to_string(code) + " may not be sent"};
  }
  if (reason.size() > kControlBytes - 2 || (code == kNoStatus && !reason.empty())) {
    return Error{Errc::invalid_argument, "a close reason is at most 123 bytes, and needs a code"};
  }
  if (close_sent_) {
    return {};
  }
  std::string payload;
  if (code != kNoStatus) {
    payload.push_back(static_cast<char>(code >> 8U));
    payload.push_back(static_cast<char>(code & 0xFFU));
    payload.append(reason);
  }
  append_frame(out, Opcode::close, payload);
  close_sent_ = true;
  return {};
}

void WebSocketCodec::append_frame(std::string& out, Opcode opcode, std::string_view payload) {
  PEERCORE_ASSERT(!close_sent_);
  std::optional<MaskKey> mask;
  if (role_ == Role::client) {
    masks_(mask.emplace());
  }
  write_frame(out, static_cast<std::uint8_t>(opcode), payload, mask);
}

}  // namespace peercore::wire::websocket
