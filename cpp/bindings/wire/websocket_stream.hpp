#pragma once

#include <algorithm>
#include <cstddef>
#include <deque>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/python_api.hpp"
#include "peercore/wire/websocket/codec.hpp"

namespace peercore::bindings {

/// A WebSocket's messages between an asyncio transport and Python code. What `_core.WebSocketStream`, the base class of
/// a BufferedProtocol, holds. Only with the GIL held, on the loop's own thread.
///
/// Reading: bytes arrive in a buffer that all connections of a loop share; whole messages become Python objects and go
/// to the callback, or into a queue, which stops the transport when it is full. Writing: frames go straight to the
/// socket while the transport's buffer is empty, else through the transport.
///
///   Reading     Meaning                                                    Next state
///   open        Messages are queued.                                       paused (queue full), closing
///   paused      The transport is paused, and the queue is not empty.       open (queue empty, or a larger
///                                                                          read-ahead), closing
///   closing     `begin_closing` was called. Reading does not pause, so     discarding (queue far beyond full)
///               that the peer's close frame can arrive.
///   discarding  All further messages are dropped, which leaves no gap.
///
/// `end` may come in any state, and does not change it: queued messages can still be received.
class WebSocketStream {
 public:
  struct Options {
    wire::websocket::Role role;
    std::size_t message_bytes;
  };

  /// `owner` is borrowed: it holds this. `buffer`: a writable memoryview.
  WebSocketStream(PyObject* owner, PyObject* loop, PyObject* buffer, const Options& options);
  WebSocketStream(const WebSocketStream&) = delete;
  WebSocketStream& operator=(const WebSocketStream&) = delete;
  ~WebSocketStream();

  [[nodiscard]] bool buffer_ok() const noexcept { return view_.obj != nullptr; }
  [[nodiscard]] PyObject* buffer() const noexcept { return buffer_.get(); }
  [[nodiscard]] std::size_t buffer_size() const noexcept { return static_cast<std::size_t>(view_.len); }
  [[nodiscard]] std::string_view received(std::size_t size) const noexcept {
    return {static_cast<const char*>(view_.buf), size};
  }

  /// `fd`: of a socket without TLS, to be written to directly; -1 to leave that to the transport.
  void attach(PyObject* transport, int fd) noexcept;
  /// Ends direct writes to the socket. Call it before the transport closes, after which the descriptor may be reused.
  void detach() noexcept { fd_ = -1; }
  void set_callback(PyObject* callback) noexcept { callback_ = Ref::share(callback == Py_None ? nullptr : callback); }
  /// Lets the queue hold this many bytes before reading pauses, if that is more than usual. The owner's
  /// `_on_read_ahead_full` is called when it does pause. 0 restores the usual limits.
  void set_read_ahead(std::size_t bytes);
  /// When the pause ends, the latest ping that came during it gets its pong. False with a Python error set.
  [[nodiscard]] bool set_write_paused(bool paused);
  [[nodiscard]] bool write_paused() const noexcept { return write_paused_; }

  /// Decodes received bytes. False with a Python error set: memory ran out, or a callback has called `feed`.
  [[nodiscard]] bool feed(std::string_view bytes);

  /// Sends one frame. False with a Python error set.
  [[nodiscard]] bool send(wire::websocket::Opcode opcode, std::string_view payload);
  [[nodiscard]] bool send_close(std::uint16_t code, std::string_view reason);
  /// Sends `message` as JSON text.
  [[nodiscard]] bool send_json(PyObject* message);

  // ---- for waiters

  [[nodiscard]] bool has_message() const noexcept { return !messages_.empty(); }
  [[nodiscard]] std::size_t unread_bytes() const noexcept;
  /// A new reference to the oldest message.
  [[nodiscard]] PyObject* pop_message();
  /// Empties the queue, and returns how many messages it had.
  std::size_t drop_messages();
  /// A future (new reference) that is done when a message has come, which another waiter may pop first. Null
  /// with the error set that ended the connection.
  [[nodiscard]] PyObject* wait();
  /// Removes a waiter; if it was woken for a message, the next one is woken instead.
  void forget(PyObject* future) noexcept;
  /// Our close frame is sent: sending raises this exception, and messages that cross the frame are still queued.
  void begin_closing(PyObject* exception) noexcept {
    reading_ = std::max(reading_, Reading::closing);
    closing_error_ = Ref::share(exception);
  }
  /// No more messages come: waiters, and callers that find the queue empty, get this exception.
  void end(PyObject* exception);

  int traverse(visitproc visit, void* arg) const;
  void clear() noexcept;

 private:
  enum class Reading : std::uint8_t { open, paused, closing, discarding };

  [[nodiscard]] bool handle(wire::websocket::WebSocketCodec::Event event);
  [[nodiscard]] bool send_pong();
  [[nodiscard]] bool deliver(Ref message);
  void resume_reading();
  /// Wakes the oldest waiter; false if there is none.
  bool wake_next() noexcept;
  [[nodiscard]] bool report_callback_error();
  [[nodiscard]] bool call_owner(PyObject* method, int code, std::string_view text);
  [[nodiscard]] bool flush(const Result<void>& framed);
  [[nodiscard]] bool transport_has_buffered();

  PyObject* const owner_;
  wire::websocket::WebSocketCodec codec_;
  Ref loop_;
  Ref buffer_;
  Py_buffer view_{};
  Ref transport_;
  Ref callback_;
  std::vector<Ref> waiters_;  // futures, oldest first
  Ref closing_error_;
  Ref end_error_;
  std::deque<Ref> messages_;
  std::size_t queued_bytes_ = 0;
  std::size_t read_ahead_ = 0;
  std::optional<std::string> pending_ping_;
  std::string out_;
  std::string json_;
  int fd_ = -1;
  bool transport_may_buffer_ = false;  // the transport was given bytes that the socket did not accept
  bool write_paused_ = false;
  Reading reading_ = Reading::open;
  bool feeding_ = false;
};

/// The awaitable of one message (new reference): a coroutine to asyncio.
[[nodiscard]] PyObject* make_receive(PyObject* owner, bool json);

/// Called by the type of the awaitable: the stream of an owner.
[[nodiscard]] WebSocketStream* stream_of(PyObject* owner) noexcept;

/// Makes the types; false with a Python error set.
[[nodiscard]] bool make_receive_type();
[[nodiscard]] bool intern_stream_names();

/// What `await` returns at once, without a value (borrowed).
[[nodiscard]] PyObject* done_awaitable() noexcept;

}  // namespace peercore::bindings
