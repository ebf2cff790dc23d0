// Stores a new message. peercore.queue.codec converts its arguments, unless they are plain and so need no conversion.
#include <algorithm>
#include <chrono>
#include <optional>
#include <string>
#include <utility>

#include "queue/queue_engine.hpp"
#include "queue/queue_messages.hpp"
#include "wire/json_writer.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using queue::Instant;
using queue::Queue;
using std::chrono::microseconds;
using std::chrono::steady_clock;

// About a century. A longer time to live is left to the codec, which knows the limit.
constexpr std::int64_t kMaxPlainHours = 1'000'000;

py::tuple enqueue(Engine& engine, LoopIo& io, const MaybeTime& at, std::int64_t ttl_us, std::optional<std::string> id,
                  std::string sender, std::string recipient, std::string type, std::string payload,
                  std::optional<queue::Scalar> priority, std::optional<queue::Scalar> max_retries,
                  std::int64_t delay_us) {
  const Instant now = instant_of(at);
  const Instant due_at = now + microseconds{delay_us};
  if (microseconds{ttl_us} > queue::kLatest - due_at) {
    throw_error({Errc::time_out_of_range, {}});
  }
  queue::NewMessage message{id ? std::move(*id) : new_message_id(),
                            std::move(sender),
                            std::move(recipient),
                            std::move(type),
                            std::move(payload),
                            std::move(priority),
                            std::move(max_retries),
                            due_at + microseconds{ttl_us},
                            delay_us > 0 ? std::optional(due_at) : std::nullopt};
  const py::str stored_id(message.message_id);
  const bool blocks = engine.usable()->options().queue.quota.on_full == queue::OnFull::block;
  const auto called = blocks ? std::optional(steady_clock::now()) : std::nullopt;
  auto store = [message = std::move(message), now, called](Queue& queue) {
    const auto waited = called ? steady_clock::now() - *called : steady_clock::duration{};
    return queue.enqueue(message, now, std::chrono::duration_cast<microseconds>(waited));
  };
  return engine.write(io, std::move(store), stored_id, blocks);
}

// Nothing for a subclass, which may have an adapter, and for lone surrogates.
std::optional<std::string> plain_text(py::handle value) {
  Py_ssize_t size = 0;
  const char* const text = PyUnicode_CheckExact(value.ptr()) ? PyUnicode_AsUTF8AndSize(value.ptr(), &size) : nullptr;
  if (text == nullptr) {
    PyErr_Clear();
    return std::nullopt;
  }
  return std::string(text, static_cast<std::size_t>(size));
}

std::optional<std::int64_t> plain_integer(py::handle value) {
  if (!PyLong_CheckExact(value.ptr())) {
    return std::nullopt;
  }
  int overflow = 0;
  const std::int64_t number = PyLong_AsLongLongAndOverflow(value.ptr(), &overflow);
  return overflow == 0 ? std::optional(number) : std::nullopt;
}

// Nothing unless the payload is plain. A text that grows is copied several times, so the next one begins with room for
// the last one. Thread safety: the GIL.
std::optional<std::string> plain_payload(py::handle value, bool compact, bool ensure_ascii) {
  constexpr std::size_t kMinReserve = 512;
  constexpr std::size_t kMaxReserve = std::size_t{1} << 20U;
  static std::size_t last_size = 0;
  std::string text;
  text.reserve(std::clamp(2 * last_size, kMinReserve, kMaxReserve));
  if (!write_json(value.ptr(), compact, text, ensure_ascii ? JsonEncoding::ascii : JsonEncoding::utf8)) {
    return std::nullopt;
  }
  last_size = text.size();
  return text;
}

// What `find_io()` returns. It is called only when the running loop has changed. Thread safety: the GIL.
std::shared_ptr<LoopIo> cached_io(py::handle find_io) {
  static std::weak_ptr<LoopIo> last_used;
  std::shared_ptr<LoopIo> io = last_used.lock();
  if (io == nullptr || io->closed() || !io->is_running()) {
    io = find_io().cast<std::shared_ptr<LoopIo>>();
    last_used = io;
  }
  return io;
}

// Returns None, and does nothing, unless all arguments are plain. The codec then converts or rejects them.
py::object enqueue_plain(Engine& engine, py::handle find_io, bool compact_json, bool ensure_ascii, const MaybeTime& at,
                         py::handle given_id, py::handle given_sender, py::handle given_recipient,
                         py::handle given_type, py::handle given_payload, py::handle given_priority,
                         py::handle given_ttl_hours, py::handle given_max_retries) {
  auto id = plain_text(given_id);
  auto sender = plain_text(given_sender);
  auto recipient = plain_text(given_recipient);
  auto type = plain_text(given_type);
  const auto priority = plain_integer(given_priority);
  const auto ttl_hours = plain_integer(given_ttl_hours);
  const auto max_retries = plain_integer(given_max_retries);
  const bool has_plain_texts = (id || given_id.is_none()) && sender && recipient && type;
  const bool has_plain_numbers = priority && max_retries && ttl_hours && *ttl_hours > 0 && *ttl_hours <= kMaxPlainHours;
  if (!has_plain_texts || !has_plain_numbers) {
    return py::none();
  }
  auto payload = plain_payload(given_payload, compact_json, ensure_ascii);
  if (!payload) {
    return py::none();
  }
  const microseconds ttl = std::chrono::hours{*ttl_hours};
  return enqueue(engine, *cached_io(find_io), at, ttl.count(), std::move(id), *std::move(sender), *std::move(recipient),
                 *std::move(type), *std::move(payload), *priority, *max_retries, /*delay_us=*/0);
}

}  // namespace

[[gnu::cold]] void define_enqueue(py::class_<Engine>& type) {
  type.def("enqueue", enqueue);
  type.def("enqueue_plain", enqueue_plain);
}

}  // namespace peercore::bindings
