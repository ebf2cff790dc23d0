#include <chrono>
#include <optional>
#include <string>
#include <utility>

#include "base/python_api.hpp"
#include "queue/queue_engine.hpp"
#include "wire/json_writer.hpp"

namespace peercore::bindings {
namespace {

using std::chrono::microseconds;
using std::chrono::steady_clock;

constexpr std::int64_t kMicrosecondsPerHour = 3'600'000'000;
constexpr std::int64_t kManyHours = 1'000'000'000;  // more than there are in the calendar; no overflow yet

// Arguments, in this order.
enum Argument {
  at_inbox,
  at_loop,
  at_id,
  at_sender,
  at_recipient,
  at_type,
  at_payload,
  at_priority,
  at_ttl,
  at_retries,
  at_now,
  argument_count
};

// What the plain-Python codec makes of a value that is none of the plain types, or what it raises.
py::object ask_codec(const EnqueueRules& rules, const char* function, PyObject* value, const char* name) {
  return rules.codec.attr(function)(py::handle(value), name);
}

std::string text_of(const EnqueueRules& rules, PyObject* value, const char* column) {
  std::string text;
  const py::object read =
      PyUnicode_CheckExact(value) ? py::reinterpret_borrow<py::object>(value) : ask_codec(rules, "text", value, column);
  if (!to_utf8(read.ptr(), text)) {
    throw py::error_already_set();
  }
  return text;
}

std::string message_id_of(const EnqueueRules& rules, PyObject* value) {
  if (value == Py_None) {
    return new_message_id();
  }
  return text_of(rules, rules.codec.attr("message_id")(py::handle(value)).ptr(), "messages.message_id");
}

std::string payload_of(const EnqueueRules& rules, PyObject* value) {
  std::string text;
  return write_json(value, rules.compact_json, text)
             ? std::move(text)
             : rules.codec.attr("payload_text")(py::handle(value), rules.compact_json).cast<std::string>();
}

// `name`: of the argument, and of the codec's function for it.
std::optional<queue::Scalar> scalar_of(const EnqueueRules& rules, PyObject* value, const char* name) {
  int overflow = 0;
  const std::int64_t small = PyLong_CheckExact(value) ? PyLong_AsLongLongAndOverflow(value, &overflow) : 0;
  if (PyLong_CheckExact(value) && overflow == 0) {
    return small;
  }
  return rules.codec.attr(name)(py::handle(value)).cast<std::optional<queue::Scalar>>();
}

microseconds ttl_of(const EnqueueRules& rules, PyObject* value) {
  int overflow = 0;
  const long long hours = PyLong_CheckExact(value) ? PyLong_AsLongLongAndOverflow(value, &overflow) : 0;
  if (hours > 0 && hours < kManyHours && overflow == 0) {
    return microseconds{hours * kMicrosecondsPerHour};
  }
  return microseconds{rules.codec.attr("ttl_us")(py::handle(value), rules.accept_past).cast<std::int64_t>()};
}

PyObject* enqueue(Engine& engine, PyObject* const* arguments) {
  const EnqueueRules& rules = engine.rules();
  const Instant now = instant_of(py::handle(arguments[at_now]).cast<MaybeTime>());
  const microseconds ttl = ttl_of(rules, arguments[at_ttl]);
  if (ttl > queue::kLatest - now) {
    fail({Errc::time_out_of_range, "date value out of range"});
  }
  // The expressions are evaluated from left to right: the first argument at fault is the one that is told.
  queue::NewMessage message{message_id_of(rules, arguments[at_id]),
                            text_of(rules, arguments[at_sender], "messages.sender_id"),
                            text_of(rules, arguments[at_recipient], "messages.recipient_id"),
                            text_of(rules, arguments[at_type], "messages.message_type"),
                            payload_of(rules, arguments[at_payload]),
                            scalar_of(rules, arguments[at_priority], "priority"),
                            scalar_of(rules, arguments[at_retries], "max_retries"),
                            now + ttl};
  const py::str id(message.message_id);
  auto& inbox = *py::handle(arguments[at_inbox]).cast<LoopInbox*>();
  const auto called = rules.patient ? std::optional(steady_clock::now()) : std::nullopt;
  return engine
      .write(
          inbox, py::reinterpret_borrow<py::object>(arguments[at_loop]), context_from, id,
          [message = std::move(message), now, called](queue::Queue& queue) {
            const auto waited = called ? steady_clock::now() - *called : steady_clock::duration{};
            return queue.enqueue(message, now, std::chrono::duration_cast<microseconds>(waited));
          },
          rules.patient)
      .release()
      .ptr();
}

PyObject* method_enqueue(PyObject* self, PyObject* const* arguments, Py_ssize_t count) noexcept {
  if (count != argument_count) {
    return PyErr_Format(PyExc_TypeError, "enqueue() takes %d arguments (%zd given)", static_cast<int>(argument_count),
                        count);
  }
  try {
    return enqueue(*py::handle(self).cast<Engine*>(), arguments);
  } catch (py::error_already_set& error) {
    error.restore();
  } catch (const std::bad_alloc&) {
    PyErr_NoMemory();
  } catch (const std::exception& error) {
    PyErr_SetString(PyExc_RuntimeError, error.what());
  }
  return nullptr;
}

PyMethodDef definition = {"enqueue", method(method_enqueue), METH_FASTCALL,
                          "enqueue(inbox, loop, message_id, sender, recipient, type, payload, priority, ttl_hours, "
                          "max_retries, now_us): store a message. Returns (future, ticket)."};

}  // namespace

void add_enqueue(py::class_<Engine>& type) {
  PyObject* descriptor = PyDescr_NewMethod(reinterpret_cast<PyTypeObject*>(type.ptr()), &definition);
  if (descriptor == nullptr) {
    throw py::error_already_set();
  }
  type.attr("enqueue") = py::reinterpret_steal<py::object>(descriptor);
}

}  // namespace peercore::bindings
