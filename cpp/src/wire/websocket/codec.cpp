#include "peercore/wire/websocket/codec.hpp"

#include <sys/types.h>
#include <wslay/wslay.h>

#include <algorithm>
#include <cstring>
#include <new>
#include <utility>

#include "peercore/base/assert.hpp"

namespace peercore::wire::websocket {
namespace {

constexpr std::uint8_t kContinuation = 0;

// A larger buffer is freed at the next ping, which idle connections get. Not earlier: a busy connection would need it
// again at once, and fresh memory costs more than everything else about a message.
constexpr std::size_t kKeptBytes = std::size_t{64} << 10U;

bool is_control(std::uint8_t opcode) noexcept { return (opcode & 8U) != 0; }

bool is_known(std::uint8_t opcode) noexcept { return opcode <= 2 || (opcode >= 8 && opcode <= 10); }

}  // namespace

bool is_close_code(std::uint16_t code) noexcept {
  return (code >= 1000 && code <= 1003) || (code >= 1007 && code <= 1014) || (code >= 3000 && code <= 4999);
}

// A part of a frame's payload, unmasked; the fields of the header are those of the frame.
struct WebSocketCodec::Chunk {
  std::uint8_t opcode;
  bool fin;
  std::uint8_t reserved;
  bool masked;
  std::uint64_t frame_bytes;
  std::string_view bytes;
  bool last;  // of this frame
};

// wslay reads and writes through callbacks; here those are memory copies.
struct WebSocketCodec::Frames {
  explicit Frames(WebSocketCodec& owner) : codec(owner) {
    const wslay_frame_callbacks callbacks{&Frames::send, &Frames::receive, &Frames::mask};
    if (wslay_frame_context_init(&context, &callbacks, this) != 0) {
      throw std::bad_alloc();
    }
  }
  Frames(const Frames&) = delete;
  Frames& operator=(const Frames&) = delete;
  ~Frames() { wslay_frame_context_free(context); }

  static ssize_t send(const std::uint8_t* data, std::size_t size, int /*flags*/, void* self) {
    static_cast<Frames*>(self)->out->append(reinterpret_cast<const char*>(data), size);
    return static_cast<ssize_t>(size);
  }

  static ssize_t receive(std::uint8_t* buffer, std::size_t size, int /*flags*/, void* self) {
    std::string_view& in = static_cast<Frames*>(self)->in;
    const std::size_t taken = std::min(size, in.size());
    std::memcpy(buffer, in.data(), taken);
    in.remove_prefix(taken);
    return taken == 0 ? -1 : static_cast<ssize_t>(taken);
  }

  static int mask(std::uint8_t* key, std::size_t /*size: 4*/, void* self) {
    static_cast<Frames*>(self)->codec.masks_(std::span<std::uint8_t, 4>(key, 4));
    return 0;
  }

  WebSocketCodec& codec;
  wslay_frame_context_ptr context = nullptr;
  std::string_view in;
  std::string* out = nullptr;
  std::uint64_t begun = 0;  // bytes of the present frame's payload that have come
};

WebSocketCodec::WebSocketCodec(Role role, const CodecLimits& limits, MaskSource masks)
    : role_(role), limits_(limits), masks_(std::move(masks)), frames_(std::make_unique<Frames>(*this)) {}

WebSocketCodec::~WebSocketCodec() = default;

WebSocketCodec::Event WebSocketCodec::next(std::string_view& input) {
  payload_ = {};
  Event event = Event::need_more;
  Frames& frames = *frames_;
  frames.in = input;
  while (event == Event::need_more && !has_ended()) {
    wslay_frame_iocb frame{};
    const ssize_t size = wslay_frame_recv(frames.context, &frame);
    if (size == WSLAY_ERR_WANT_READ) {
      break;
    }
    if (size < 0) {
      event = fail(Errc::websocket_protocol, kProtocolError, "a frame's length or a control frame's form is wrong");
      break;
    }
    frames.begun += frame.data_length;
    PEERCORE_ASSERT(frames.begun <= frame.payload_length);
    Chunk chunk{frame.opcode, frame.fin != 0, frame.rsv, frame.mask != 0, frame.payload_length, {}, false};
    chunk.bytes = {reinterpret_cast<const char*>(frame.data), frame.data_length};
    chunk.last = frames.begun == frame.payload_length;
    event = on_chunk(chunk);
    frame_begun_ = !chunk.last;
    frames.begun = chunk.last ? 0 : frames.begun;
  }
  input = has_ended() ? std::string_view{} : frames.in;
  return event;
}

WebSocketCodec::Event WebSocketCodec::on_chunk(const Chunk& chunk) {
  if (!frame_begun_) {
    if (const char* wrong = check_frame(chunk); wrong != nullptr) {
      return fail(Errc::websocket_protocol, kProtocolError, wrong);
    }
  }
  return is_control(chunk.opcode) ? on_control(chunk) : on_data(chunk);
}

// What a frame's header does wrong; null for nothing. wslay has seen to the lengths and to the form of control frames.
const char* WebSocketCodec::check_frame(const Chunk& chunk) const noexcept {
  if (chunk.reserved != 0) {
    return "a reserved bit is set, and no extension was agreed upon";
  }
  if (!is_known(chunk.opcode)) {
    return "unknown opcode";
  }
  if (chunk.masked != (role_ == Role::server)) {
    return role_ == Role::server ? "a client's frame is not masked" : "a server's frame is masked";
  }
  if (!is_control(chunk.opcode) && (chunk.opcode == kContinuation) != (state_ != State::idle)) {
    return state_ != State::idle ? "a message begins before the last one ended" : "a continuation of no message";
  }
  return nullptr;
}

WebSocketCodec::Event WebSocketCodec::on_control(const Chunk& chunk) {
  if (!frame_begun_) {
    control_.clear();
    if (state_ == State::idle && message_.capacity() > kKeptBytes) {
      message_.clear();
      message_.shrink_to_fit();
    }
  }
  control_.append(chunk.bytes);
  if (!chunk.last) {
    return Event::need_more;
  }
  payload_ = control_;
  switch (static_cast<Opcode>(chunk.opcode)) {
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
  if (!frame_begun_ && chunk.opcode != kContinuation) {
    state_ = static_cast<Opcode>(chunk.opcode) == Opcode::text ? State::text : State::binary;
    utf8_.reset();
    message_.clear();
  }
  const bool is_text = state_ == State::text;
  PEERCORE_ASSERT((is_text || state_ == State::binary) && message_.size() <= limits_.message_bytes);
  // What the header announces counts: a message that is going to be too large is refused before it has come.
  if (!frame_begun_ && chunk.frame_bytes > limits_.message_bytes - message_.size()) {
    return fail(Errc::websocket_too_large, kMessageTooBig, "a message is larger than the limit");
  }
  if (is_text && !utf8_.feed(chunk.bytes)) {
    return fail(Errc::websocket_protocol, kInvalidPayload, "a text message is not UTF-8");
  }
  const bool done = chunk.fin && chunk.last;
  if (done && message_.empty()) {
    payload_ = chunk.bytes;  // the whole message as it lies in wslay's buffer
  } else {
    message_.append(chunk.bytes);
    payload_ = done ? std::string_view(message_) : std::string_view{};
  }
  if (!done) {
    return Event::need_more;
  }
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
  wslay_frame_iocb frame{};
  frame.fin = 1;
  frame.opcode = static_cast<std::uint8_t>(opcode);
  frame.payload_length = payload.size();
  frame.mask = role_ == Role::client ? 1 : 0;
  frame.data = reinterpret_cast<const std::uint8_t*>(payload.data());
  frame.data_length = payload.size();
  constexpr std::size_t kMaxHeaderBytes = 14;
  out.reserve(out.size() + kMaxHeaderBytes + payload.size());
  frames_->out = &out;
  // Cannot fail: the callbacks take everything, and the arguments were checked.
  static_cast<void>(wslay_frame_send(frames_->context, &frame));
}

}  // namespace peercore::wire::websocket
