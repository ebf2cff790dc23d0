#include "wire/websocket_stream.hpp"

#include <sys/socket.h>

#include <array>
#include <utility>

#include "base/errors.hpp"
#include "peercore/base/assert.hpp"
#include "peercore/net/random_pool.hpp"
#include "wire/json_writer.hpp"

namespace peercore::bindings {
namespace {

using wire::websocket::Opcode;
using wire::websocket::WebSocketCodec;
using Event = WebSocketCodec::Event;

// Unread messages and bytes at which reading pauses.
constexpr std::size_t kQueuedMessages = 256;
constexpr std::size_t kQueuedBytes = std::size_t{1} << 20U;
// What an unread message counts for at least, so that a limit on bytes also bounds the number of empty messages.
constexpr std::size_t kMinMessageBytes = 16;
// While closing, reading goes on to reach the server's close frame. The limits above are multiplied by this.
constexpr std::size_t kClosingFactor = 8;
// Memory kept for the next frame; a larger buffer gives its memory back.
constexpr std::size_t kMaxRetainedBytes = std::size_t{64} << 10U;

struct Names {
  PyObject *create_future, *set_result, *set_exception, *write, *buffered, *pause_reading, *resume_reading, *on_pong,
      *on_close, *on_error, *on_callback_error, *on_read_ahead_full, *dumps;
};
Names names_{};

void random_mask(std::span<std::uint8_t, 4> key) {
  thread_local net::RandomPool pool;
  pool.take(key);
}

PyObject* message_of(Event event, std::string_view payload) {
  const auto size = static_cast<Py_ssize_t>(payload.size());
  return event == Event::text ? PyUnicode_DecodeUTF8(payload.data(), size, nullptr)
                              : PyBytes_FromStringAndSize(payload.data(), size);
}

// Raises a stored exception, without the traceback of its last raise.
void raise_again(PyObject* exception) noexcept {
  PyException_SetTraceback(exception, Py_None);
  PyErr_SetObject(reinterpret_cast<PyObject*>(Py_TYPE(exception)), exception);
}

std::size_t size_of(PyObject* message) noexcept {
  return static_cast<std::size_t>(PyBytes_Check(message) != 0 ? PyBytes_GET_SIZE(message)
                                                              : PyUnicode_GET_LENGTH(message));
}

}  // namespace

WebSocketStream::WebSocketStream(PyObject* owner, PyObject* loop, PyObject* buffer, const Options& options)
    : owner_(owner),
      codec_(options.role, {options.message_bytes}, random_mask),
      loop_(Ref::share(loop)),
      buffer_(Ref::share(buffer)) {
  if (PyObject_GetBuffer(buffer, &view_, PyBUF_WRITABLE) != 0) {
    view_.obj = nullptr;
  }
}

WebSocketStream::~WebSocketStream() {
  if (view_.obj != nullptr) {
    PyBuffer_Release(&view_);
  }
}

void WebSocketStream::attach(PyObject* transport, int fd) noexcept {
  transport_ = Ref::share(transport);
  fd_ = fd;
}

// ---- reading

bool WebSocketStream::feed(std::string_view bytes) {
  if (feeding_) {
    PyErr_SetString(PyExc_RuntimeError, "feed() was called from within feed()");
    return false;
  }
  feeding_ = true;
  bool ok = true;
  for (Event event = codec_.next(bytes); ok && event != Event::need_more; event = codec_.next(bytes)) {
    ok = handle(event);
  }
  feeding_ = false;
  return ok;
}

bool WebSocketStream::handle(Event event) {
  switch (event) {
    case Event::text:
    case Event::binary: {
      Ref message = Ref::steal(message_of(event, codec_.payload()));
      return message && deliver(std::move(message));
    }
    case Event::ping:
      pending_ping_ = codec_.payload();
      return send_pong();
    case Event::pong:
      return call_owner(names_.on_pong, 0, codec_.payload());
    case Event::close:
      return call_owner(names_.on_close, codec_.close_code(), codec_.payload());
    default:
      return call_owner(names_.on_error, codec_.close_code(), codec_.error().message());
  }
}

// Under backpressure only the latest ping is kept (RFC 6455 §5.5.3): otherwise pongs would pile up.
bool WebSocketStream::send_pong() {
  if (write_paused_ || !pending_ping_ || end_error_ || codec_.close_sent()) {
    return true;
  }
  const std::string payload = std::move(*pending_ping_);
  pending_ping_.reset();
  return send(Opcode::pong, payload);
}

bool WebSocketStream::set_write_paused(bool paused) {
  write_paused_ = paused;
  return send_pong();
}

bool WebSocketStream::deliver(Ref message) {
  if (callback_) {
    const Ref callback = Ref::share(callback_.get());
    const Ref result = Ref::steal(PyObject_CallOneArg(callback.get(), message.get()));
    return result || report_callback_error();
  }
  const auto is_full = [this](std::size_t factor) {
    return messages_.size() >= factor * kQueuedMessages || queued_bytes_ >= factor * kQueuedBytes;
  };
  if (reading_ == Reading::discarding || (reading_ == Reading::closing && is_full(kClosingFactor))) {
    reading_ = Reading::discarding;
    return true;
  }
  queued_bytes_ += size_of(message.get());
  messages_.push_back(std::move(message));
  if (!wake_next() && reading_ == Reading::open && transport_ && is_full(1) && unread_bytes() >= read_ahead_) {
    reading_ = Reading::paused;
    return Ref::steal(PyObject_CallMethodNoArgs(transport_.get(), names_.pause_reading)) &&
           (read_ahead_ == 0 || Ref::steal(PyObject_CallMethodNoArgs(owner_, names_.on_read_ahead_full)));
  }
  return true;
}

std::size_t WebSocketStream::unread_bytes() const noexcept {
  return std::max(queued_bytes_, messages_.size() * kMinMessageBytes);
}

bool WebSocketStream::wake_next() noexcept {
  while (!waiters_.empty()) {
    const Ref first = std::move(waiters_.front());
    waiters_.erase(waiters_.begin());
    if (const Ref set = Ref::steal(PyObject_CallMethodOneArg(first.get(), names_.set_result, Py_None))) {
      return true;
    }
    PyErr_Clear();  // the waiter was cancelled
  }
  return false;
}

// A callback's error does not end the connection; Ctrl-C and the like go on to the loop.
bool WebSocketStream::report_callback_error() {
  if (PyErr_ExceptionMatches(PyExc_Exception) == 0) {
    return false;
  }
  const Ref error = take_exception();
  return error && Ref::steal(PyObject_CallMethodOneArg(owner_, names_.on_callback_error, error.get()));
}

bool WebSocketStream::call_owner(PyObject* method, int code, std::string_view text) {
  const Ref number = Ref::steal(PyLong_FromLong(code));
  const Ref bytes = Ref::steal(PyBytes_FromStringAndSize(text.data(), static_cast<Py_ssize_t>(text.size())));
  return number && bytes && Ref::steal(PyObject_CallMethodObjArgs(owner_, method, number.get(), bytes.get(), nullptr));
}

PyObject* WebSocketStream::pop_message() {
  PEERCORE_ASSERT(has_message());
  Ref message = std::move(messages_.front());
  messages_.pop_front();
  queued_bytes_ -= size_of(message.get());
  if (messages_.empty()) {
    resume_reading();
  }
  return message.release();
}

std::size_t WebSocketStream::drop_messages() {
  const std::size_t count = std::exchange(messages_, {}).size();
  queued_bytes_ = 0;
  resume_reading();
  return count;
}

void WebSocketStream::set_read_ahead(std::size_t bytes) {
  read_ahead_ = bytes;
  if (unread_bytes() < bytes) {
    resume_reading();
  }
}

void WebSocketStream::resume_reading() {
  if (reading_ == Reading::paused) {
    reading_ = Reading::open;
    if (!Ref::steal(PyObject_CallMethodNoArgs(transport_.get(), names_.resume_reading))) {
      PyErr_Clear();  // the transport is closed: nothing more comes anyway
    }
  }
}

PyObject* WebSocketStream::wait() {
  PEERCORE_ASSERT(!has_message() && queued_bytes_ == 0 && reading_ != Reading::paused);
  if (end_error_) {
    raise_again(end_error_.get());
    return nullptr;
  }
  Ref waiter = Ref::steal(PyObject_CallMethodNoArgs(loop_.get(), names_.create_future));
  if (waiter) {
    waiters_.push_back(Ref::share(waiter.get()));
  }
  return waiter.release();
}

void WebSocketStream::forget(PyObject* future) noexcept {
  std::erase_if(waiters_, [future](const Ref& each) { return each.get() == future; });
  if (has_message()) {
    wake_next();
  }
}

void WebSocketStream::end(PyObject* exception) {
  if (end_error_) {
    return;
  }
  detach();
  end_error_ = Ref::share(exception);
  for (const Ref& waiter : std::exchange(waiters_, {})) {
    if (!Ref::steal(PyObject_CallMethodOneArg(waiter.get(), names_.set_exception, exception))) {
      PyErr_Clear();  // the waiter was cancelled, or the loop is closed
    }
  }
}

// ---- writing

bool WebSocketStream::send(Opcode opcode, std::string_view payload) {
  if (end_error_ || closing_error_) {
    raise_again(end_error_ ? end_error_.get() : closing_error_.get());
    return false;
  }
  return flush(codec_.append(out_, opcode, payload));
}

bool WebSocketStream::send_close(std::uint16_t code, std::string_view reason) {
  return flush(codec_.append_close(out_, code, reason));
}

bool WebSocketStream::send_json(PyObject* message) {
  if (const auto written = write_json_over(json_, message, true)) {
    return send(Opcode::text, *written);
  }
  const Ref text = Ref::steal(PyObject_CallMethodOneArg(owner_, names_.dumps, message));
  Py_ssize_t size = 0;
  const char* utf8 = text ? PyUnicode_AsUTF8AndSize(text.get(), &size) : nullptr;
  return utf8 != nullptr && send(Opcode::text, {utf8, static_cast<std::size_t>(size)});
}

bool WebSocketStream::transport_has_buffered() {
  if (!transport_may_buffer_) {
    return false;
  }
  const Ref size = Ref::steal(PyObject_CallMethodNoArgs(transport_.get(), names_.buffered));
  const long held = size ? PyLong_AsLong(size.get()) : -1;
  if (held < 0) {
    PyErr_Clear();
  }
  transport_may_buffer_ = held != 0;
  return transport_may_buffer_;
}

// Sends the frame in `out_`, or raises the error of framing it. The transport buffers what the socket does not accept
// at once. It also reports the socket's errors, through connection_lost.
bool WebSocketStream::flush(const Result<void>& framed) {
  if (!framed) {
    raise(framed.error());
    return false;
  }
  std::size_t sent = 0;
  if (fd_ >= 0 && !out_.empty() && !transport_has_buffered()) {
    const ssize_t written = ::send(fd_, out_.data(), out_.size(), MSG_NOSIGNAL | MSG_DONTWAIT);
    sent = written > 0 ? static_cast<std::size_t>(written) : 0;
  }
  bool ok = true;
  if (sent < out_.size() && transport_) {
    transport_may_buffer_ = true;
    const Ref rest =
        Ref::steal(PyBytes_FromStringAndSize(out_.data() + sent, static_cast<Py_ssize_t>(out_.size() - sent)));
    out_.clear();
    ok = rest && Ref::steal(PyObject_CallMethodOneArg(transport_.get(), names_.write, rest.get()));
  }
  out_.clear();
  if (out_.capacity() > kMaxRetainedBytes) {
    out_.shrink_to_fit();
    json_.clear();
    json_.shrink_to_fit();
  }
  return ok;
}

// ---- garbage collection

int WebSocketStream::traverse(visitproc visit, void* arg) const {
  for (const Ref& each : waiters_) {
    Py_VISIT(each.get());
  }
  for (const Ref* held : {&loop_, &buffer_, &transport_, &callback_, &closing_error_, &end_error_}) {
    Py_VISIT(held->get());
  }
  return 0;
}

void WebSocketStream::clear() noexcept {
  const std::vector<Ref> waiters = std::exchange(waiters_, {});
  const std::array<Ref, 4> dropped{std::move(transport_), std::move(callback_), std::move(closing_error_),
                                   std::move(end_error_)};
  detach();
}

bool intern_stream_names() {
  const auto intern = PyUnicode_InternFromString;
  names_ = {.create_future = intern("create_future"),
            .set_result = intern("set_result"),
            .set_exception = intern("set_exception"),
            .write = intern("write"),
            .buffered = intern("get_write_buffer_size"),
            .pause_reading = intern("pause_reading"),
            .resume_reading = intern("resume_reading"),
            .on_pong = intern("_on_pong"),
            .on_close = intern("_on_close"),
            .on_error = intern("_on_error"),
            .on_callback_error = intern("_on_callback_error"),
            .on_read_ahead_full = intern("_on_read_ahead_full"),
            .dumps = intern("_dumps")};
  return PyErr_Occurred() == nullptr;
}

}  // namespace peercore::bindings
