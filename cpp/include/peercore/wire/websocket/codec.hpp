#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <span>
#include <string>
#include <string_view>

#include "peercore/base/result.hpp"
#include "peercore/wire/websocket/frame.hpp"
#include "peercore/wire/websocket/utf8.hpp"

namespace peercore::wire::websocket {

/// What a side of the connection is: a client masks its frames, a server must not (RFC 6455 §5.1).
enum class Role : std::uint8_t { client, server };

/// RFC 6455 §5.2.
enum class Opcode : std::uint8_t { text = 1, binary = 2, close = 8, ping = 9, pong = 10 };

/// RFC 6455 §7.4.1, those that the codec itself uses.
inline constexpr std::uint16_t kProtocolError = 1002;
inline constexpr std::uint16_t kNoStatus = 1005;  ///< a close frame without a code; never sent
inline constexpr std::uint16_t kInvalidPayload = 1007;
inline constexpr std::uint16_t kMessageTooBig = 1009;

/// Whether a close frame may carry this code: 1000-1003, 1007-1014, 3000-4999 (RFC 6455 §7.4 and the IANA registry).
[[nodiscard]] bool is_close_code(std::uint16_t code) noexcept;

struct CodecLimits {
  /// Bytes of one message, its fragments together. Messages of this protocol are JSON of some KB; 1 MB is also what the
  /// `websockets` package takes. Going beyond is `Errc::websocket_too_large`, noticed before the bytes are stored.
  std::size_t message_bytes = std::size_t{1} << 20U;
};

/// Fills a masking key with unpredictable bytes (RFC 6455 §10.3). Called once for each frame of a client.
using MaskSource = std::function<void(std::span<std::uint8_t, 4>)>;

/// Frames and messages of one WebSocket connection after its handshake (RFC 6455 §5): bytes in, events out;
/// messages in, bytes out. No extension is known, so every reserved bit is an error.
///
/// The caller responds: to a `ping` with `append(pong)`, a `close` with `append_close`, an `error` with
/// `append_close(close_code())`, after which the connection ends. Not thread-safe; not to be moved.
class WebSocketCodec {
 public:
  enum class Event : std::uint8_t {
    need_more,  ///< all input is used up
    text,       ///< a whole message, its UTF-8 checked; in `payload()`
    binary,     ///< a whole message in `payload()`
    ping,       ///< `payload()` has to be sent back in a pong
    pong,       ///< `payload()` is that of the ping, if there was one
    close,      ///< `close_code()` and the reason in `payload()`; whatever follows is not looked at
    error,      ///< the other side broke the protocol or a limit: `error()`, and `close_code()` to be sent
  };

  /// `masks` is needed by a client only.
  explicit WebSocketCodec(Role role, const CodecLimits& limits = {}, MaskSource masks = {});
  ~WebSocketCodec() = default;
  WebSocketCodec(const WebSocketCodec&) = delete;
  WebSocketCodec& operator=(const WebSocketCodec&) = delete;

  /// The next event in `input`, of which the bytes dealt with are taken off; again until `need_more`. After `close` or
  /// `error` every further byte is dropped.
  [[nodiscard]] Event next(std::string_view& input);

  /// The last event's payload. It may point into the input, so it is valid until that changes or `next` is called.
  [[nodiscard]] std::string_view payload() const noexcept { return payload_; }
  [[nodiscard]] std::uint16_t close_code() const noexcept { return close_code_; }
  [[nodiscard]] const Error& error() const noexcept { return error_; }

  /// Appends a message or a control frame, in one frame. A text has to be UTF-8; that is the caller's part. Fails, with
  /// nothing appended, after a close frame (`connection_lost`) and for a control frame above 125 bytes
  /// (`invalid_argument`).
  [[nodiscard]] Result<void> append(std::string& out, Opcode opcode, std::string_view payload);

  /// Appends a close frame; `kNoStatus` for one without a code. Nothing after the first. Fails for a code that may not
  /// be sent, and for a reason above 123 bytes (`invalid_argument`).
  [[nodiscard]] Result<void> append_close(std::string& out, std::uint16_t code, std::string_view reason = {});

  [[nodiscard]] bool close_sent() const noexcept { return close_sent_; }
  [[nodiscard]] bool close_received() const noexcept { return state_ == State::closed; }

 private:
  struct Chunk;

  /// The receiving side. Control frames may arrive in each of the first three states, and the last two are final.
  enum class State : std::uint8_t {
    idle,    ///< Between messages. The next data frame leads to `text` or `binary`.
    text,    ///< Inside a text message, until the end of its last frame.
    binary,  ///< Inside a binary message, likewise.
    closed,  ///< A valid close frame has arrived.
    failed,  ///< The peer has broken the protocol or a limit.
  };

  [[nodiscard]] bool has_ended() const noexcept { return state_ == State::closed || state_ == State::failed; }
  [[nodiscard]] const FrameHeader& frame() const noexcept { return headers_.header(); }
  [[nodiscard]] Event read_header(std::string_view& input);
  [[nodiscard]] Event read_payload(std::string_view& input);
  [[nodiscard]] const char* check_frame() const noexcept;
  [[nodiscard]] Event on_control(const Chunk& chunk);
  [[nodiscard]] Event on_data(const Chunk& chunk);
  [[nodiscard]] Event on_close();
  [[nodiscard]] Event fail(Errc code, std::uint16_t close_code, const char* what);
  void append_frame(std::string& out, Opcode opcode, std::string_view payload);

  const Role role_;
  const CodecLimits limits_;
  MaskSource masks_;
  FrameHeaderReader headers_;
  std::uint64_t unread_bytes_ = 0;  // in the current frame's payload; 0 between frames
  State state_ = State::idle;
  bool close_sent_ = false;
  std::uint16_t close_code_ = kNoStatus;
  Utf8Check utf8_;
  std::string message_;  // fragments so far
  std::string control_;
  std::string_view payload_;
  Error error_{Errc::websocket_protocol, {}};
};

}  // namespace peercore::wire::websocket
