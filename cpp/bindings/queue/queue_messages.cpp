#include "queue/queue_messages.hpp"

#include <datetime.h>

#include <algorithm>
#include <chrono>

#include "base/bindings.hpp"
#include "base/errors.hpp"
#include "peercore/net/random_pool.hpp"
#include "peercore/queue/message_id.hpp"
#include "peercore/queue/timestamp.hpp"
#include "wire/json_reader.hpp"

namespace peercore::bindings {
namespace {

using queue::Message;
using storage::Answer;

PyObject* text_of(const std::string& bytes) {
  // What SQLite holds as text need not be UTF-8; a row like that is unreadable, and shown only to those who ask for it.
  return PyUnicode_DecodeUTF8(bytes.data(), static_cast<Py_ssize_t>(bytes.size()), "replace");
}

PyObject* none() { return Py_NewRef(Py_None); }
PyObject* boolean(bool value) { return Py_NewRef(value ? Py_True : Py_False); }

PyObject* scalar_of(const queue::Scalar& value) {
  if (const auto* integer = std::get_if<std::int64_t>(&value)) {
    return PyLong_FromLongLong(*integer);
  }
  const auto* real = std::get_if<double>(&value);
  return real != nullptr ? PyFloat_FromDouble(*real) : text_of(std::get<std::string>(value));
}

PyObject* datetime_of(queue::Instant instant) {
  using namespace std::chrono;
  const auto day = floor<days>(instant);
  const year_month_day date{day};
  const hh_mm_ss time{instant - day};
  return PyDateTimeAPI->DateTime_FromDateAndTime(
      static_cast<int>(date.year()), static_cast<int>(static_cast<unsigned>(date.month())),
      static_cast<int>(static_cast<unsigned>(date.day())), static_cast<int>(time.hours().count()),
      static_cast<int>(time.minutes().count()), static_cast<int>(time.seconds().count()),
      static_cast<int>(time.subseconds().count()), PyDateTime_TimeZone_UTC, PyDateTimeAPI->DateTimeType);
}

PyObject* time_of(const std::optional<std::string>& text, bool as_text) {
  if (!text) {
    return none();
  }
  if (as_text) {
    return text_of(*text);
  }
  const auto instant = queue::parse_instant(*text);
  if (!instant) {
    const Ref shown = Ref::steal(text_of(*text));
    PyErr_Format(PyExc_ValueError, "unreadable time %R in the queue's file", shown.get());
    return nullptr;
  }
  return datetime_of(*instant);
}

// The payload's value. json.JSONDecodeError (a ValueError) for what is no JSON.
PyObject* payload_of(const MessageFactory& factory, const std::string& text) {
  if (PyObject* usual = try_read_json(text); usual != nullptr || PyErr_Occurred() != nullptr) {
    return usual;
  }
  const Ref characters = Ref::steal(PyUnicode_DecodeUTF8(text.data(), static_cast<Py_ssize_t>(text.size()), nullptr));
  if (!characters) {
    return nullptr;
  }
  const std::size_t start = std::min(text.find_first_not_of(" \t\n\r"), text.size());
  const Ref index = Ref::steal(PyLong_FromSize_t(start));
  const Ref scanned =
      index ? Ref::steal(PyObject_CallFunctionObjArgs(factory.scan.get(), characters.get(), index.get(), nullptr))
            : Ref();
  if (!scanned) {
    if (PyErr_ExceptionMatches(PyExc_RecursionError) != 0) {
      PyErr_SetString(PyExc_ValueError, "a payload in the queue's file is nested too deep for this interpreter");
    }
    return nullptr;
  }
  return Py_NewRef(PyTuple_GET_ITEM(scanned.get(), 0));
}

// As v1.2 does it: the whole text has to be JSON, and the error says where it is not.
PyObject* checked_payload_of(const std::string& text) {
  const Ref json = Ref::steal(PyImport_ImportModule("json"));
  const Ref characters = Ref::steal(text_of(text));
  return json && characters ? PyObject_CallMethod(json.get(), "loads", "O", characters.get()) : nullptr;
}

PyObject* status_of(const MessageFactory& factory, queue::Status status) {
  switch (status) {
    case queue::Status::pending:
      return Py_NewRef(factory.pending.get());
    case queue::Status::delivered:
      return Py_NewRef(factory.delivered.get());
    case queue::Status::failed:
      return Py_NewRef(factory.failed.get());
    case queue::Status::other:
      break;
  }
  return PyObject_CallFunction(factory.status_type.get(), "s", "");  // ValueError, as v1.2's look-up
}

PyObject* message_of(const MessageFactory& factory, const Message& message) {
  const bool as_text = factory.text_timestamps;
  const Ref fields[] = {
      Ref::steal(text_of(message.message_id)),
      Ref::steal(text_of(message.sender_id)),
      Ref::steal(text_of(message.recipient_id)),
      Ref::steal(text_of(message.message_type)),
      Ref::steal(message.readable ? payload_of(factory, message.payload) : checked_payload_of(message.payload)),
      Ref::steal(message.priority ? scalar_of(*message.priority) : none()),
      Ref::steal(time_of(message.created_at, as_text)),
      Ref::steal(time_of(message.expires_at, as_text)),
      Ref::steal(status_of(factory, message.status)),
      Ref::steal(PyLong_FromLongLong(message.retry_count)),
      Ref::steal(scalar_of(message.max_retries.value_or(queue::kDefaultMaxRetries))),
      Ref::steal(time_of(message.next_retry_at, as_text)),
  };
  constexpr std::size_t kFields = std::size(fields);
  PyObject* arguments[kFields + 1] = {nullptr};
  for (std::size_t i = 0; i < kFields; ++i) {
    if (!fields[i]) {
      return nullptr;
    }
    arguments[i + 1] = fields[i].get();
  }
  return PyObject_Vectorcall(factory.message_type.get(), arguments + 1, kFields | PY_VECTORCALL_ARGUMENTS_OFFSET,
                             nullptr);
}

PyObject* value_of(const queue::RawValue& value) {
  using Kind = queue::RawValue::Kind;
  switch (value.kind) {
    case Kind::integer:
      return PyLong_FromLongLong(value.integer);
    case Kind::real:
      return PyFloat_FromDouble(value.real);
    case Kind::text:
      return text_of(value.bytes);
    case Kind::blob:
      return PyBytes_FromStringAndSize(value.bytes.data(), static_cast<Py_ssize_t>(value.bytes.size()));
    case Kind::null:
      break;
  }
  return none();
}

template <class Values, class Make>
PyObject* list_of(const Values& values, Make&& make) {
  Ref list = Ref::steal(PyList_New(static_cast<Py_ssize_t>(values.size())));
  for (std::size_t i = 0; list && i < values.size(); ++i) {
    PyObject* item = make(values[i]);
    if (item == nullptr) {
      return nullptr;
    }
    PyList_SET_ITEM(list.get(), static_cast<Py_ssize_t>(i), item);
  }
  return list.release();
}

PyObject* list_of_messages(const MessageFactory& factory, const std::vector<Message>& messages) {
  return list_of(messages, [&](const Message& message) { return message_of(factory, message); });
}

bool put(PyObject* dict, const char* name, PyObject* value) {
  const Ref owned = Ref::steal(value);
  return owned && PyDict_SetItemString(dict, name, owned.get()) == 0;
}

PyObject* attempt_of(const queue::Attempt& attempt) {
  Ref dict = Ref::steal(PyDict_New());
  const bool made = dict && put(dict.get(), "attempted_at", time_of(attempt.attempted_at, true)) &&
                    put(dict.get(), "success", attempt.success ? boolean(*attempt.success != 0) : none()) &&
                    put(dict.get(), "error_message", attempt.error ? text_of(*attempt.error) : none());
  return made ? dict.release() : nullptr;
}

}  // namespace

PyObject* none_from(Answer& /*answer*/, PyObject* /*context*/) { return none(); }
PyObject* context_from(Answer& /*answer*/, PyObject* context) { return Py_NewRef(context); }
PyObject* bool_from(Answer& answer, PyObject* /*context*/) { return boolean(std::get<bool>(answer)); }
PyObject* integer_from(Answer& answer, PyObject* /*context*/) {
  return PyLong_FromLongLong(std::get<std::int64_t>(answer));
}
PyObject* retried_from(Answer& answer, PyObject* /*context*/) {
  return boolean(std::get<queue::Failure>(answer) == queue::Failure::retry);
}

PyObject* failure_from(Answer& answer, PyObject* /*context*/) {
  switch (std::get<queue::Failure>(answer)) {
    case queue::Failure::retry:
      return PyUnicode_InternFromString("retry");
    case queue::Failure::dead:
      return PyUnicode_InternFromString("dead");
    case queue::Failure::unknown:
    case queue::Failure::unchanged:
      break;
  }
  return PyUnicode_InternFromString("lost");
}

PyObject* pair_from(Answer& answer, PyObject* /*context*/) {
  const auto& pair = std::get<std::pair<std::int64_t, std::int64_t>>(answer);
  return Py_BuildValue("(LL)", static_cast<long long>(pair.first), static_cast<long long>(pair.second));
}

PyObject* strings_from(Answer& answer, PyObject* /*context*/) {
  return list_of(std::get<std::vector<std::string>>(answer), text_of);
}

PyObject* integers_from(Answer& answer, PyObject* /*context*/) {
  return list_of(std::get<std::vector<std::int64_t>>(answer), [](std::int64_t n) { return PyLong_FromLongLong(n); });
}

PyObject* counts_from(Answer& answer, PyObject* /*context*/) {
  Ref dict = Ref::steal(PyDict_New());
  for (const auto& [name, count] : std::get<std::vector<std::pair<std::string, std::int64_t>>>(answer)) {
    if (!dict || !put(dict.get(), name.c_str(), PyLong_FromLongLong(count))) {
      return nullptr;
    }
  }
  return dict.release();
}

PyObject* records_from(Answer& answer, PyObject* context) {
  return list_of(std::get<std::vector<queue::Record>>(answer), [&](const queue::Record& record) -> PyObject* {
    Ref dict = Ref::steal(PyDict_New());
    for (std::size_t i = 0; dict && i < record.size(); ++i) {
      const Ref value = Ref::steal(value_of(record[i]));
      if (!value || PyDict_SetItem(dict.get(), PyTuple_GetItem(context, static_cast<Py_ssize_t>(i)), value.get()) < 0) {
        return nullptr;
      }
    }
    return dict.release();
  });
}

PyObject* attempts_from(Answer& answer, PyObject* /*context*/) {
  return list_of(std::get<std::vector<queue::Attempt>>(answer), attempt_of);
}

PyObject* messages_from(Answer& answer, PyObject* context) {
  return list_of_messages(factory_of(context), std::get<std::vector<Message>>(answer));
}

PyObject* message_from(Answer& answer, PyObject* context) {
  const auto& message = std::get<std::optional<Message>>(answer);
  return message ? message_of(factory_of(context), *message) : none();
}

PyObject* claim_from(Answer& answer, PyObject* context) {
  const auto& claim = std::get<queue::Claim>(answer);
  Ref messages = Ref::steal(list_of_messages(factory_of(context), claim.messages));
  Ref cursor = Ref::steal(text_of(claim.cursor));
  Ref unreadable = Ref::steal(list_of(claim.unreadable, text_of));
  Ref next_due = Ref::share(Py_None);
  if (const auto instant = claim.next_due ? queue::parse_instant(*claim.next_due) : std::nullopt) {
    const std::chrono::duration<double> seconds = instant->time_since_epoch();
    next_due = Ref::steal(PyFloat_FromDouble(seconds.count()));
  }
  const Ref suspects = Ref::steal(list_of(claim.suspects, [](const auto& suspect) {
    return Py_BuildValue("(NN)", text_of(suspect.first), boolean(suspect.second));
  }));
  if (!messages || !cursor || !next_due || !unreadable || !suspects) {
    return nullptr;
  }
  return PyTuple_Pack(5, messages.get(), cursor.get(), next_due.get(), unreadable.get(), suspects.get());
}

PyObject* stats_from(Answer& answer, PyObject* context) {
  const auto& stats = std::get<queue::Stats>(answer);
  Ref by_recipient = Ref::steal(PyDict_New());
  for (const auto& [recipient, count] : stats.by_recipient) {
    const Ref name = Ref::steal(text_of(recipient));
    const Ref number = Ref::steal(PyLong_FromLongLong(count));
    if (!by_recipient || !name || !number || PyDict_SetItem(by_recipient.get(), name.get(), number.get()) < 0) {
      return nullptr;
    }
  }
  return PyObject_CallFunction(factory_of(context).stats_type.get(), "LLLLO", static_cast<long long>(stats.total),
                               static_cast<long long>(stats.pending), static_cast<long long>(stats.delivered),
                               static_cast<long long>(stats.failed), by_recipient.get());
}

bool to_utf8(PyObject* text, std::string& out) {
  Py_ssize_t size = 0;
  const char* bytes = PyUnicode_AsUTF8AndSize(text, &size);
  if (bytes == nullptr) {
    return false;
  }
  out.assign(bytes, static_cast<std::size_t>(size));
  return true;
}

bool to_raw(PyObject* value, queue::RawValue& out) {
  using Kind = queue::RawValue::Kind;
  if (value == Py_None) {
    out = {};
  } else if (PyUnicode_Check(value)) {
    out.kind = Kind::text;
    return to_utf8(value, out.bytes);
  } else if (PyLong_Check(value)) {
    out.kind = Kind::integer;
    out.integer = PyLong_AsLongLong(value);
    return out.integer != -1 || PyErr_Occurred() == nullptr;
  } else if (PyFloat_Check(value)) {
    out.kind = Kind::real;
    out.real = PyFloat_AS_DOUBLE(value);
  } else if (PyBytes_Check(value)) {
    out.kind = Kind::blob;
    out.bytes.assign(PyBytes_AS_STRING(value), static_cast<std::size_t>(PyBytes_GET_SIZE(value)));
  } else {
    PyErr_Format(PyExc_TypeError, "a queue's file holds no %.200s", Py_TYPE(value)->tp_name);
    return false;
  }
  return true;
}

MessageFactory& factory_of(PyObject* object) { return *pybind11::handle(object).cast<MessageFactory*>(); }

std::string new_message_id() {
  static net::RandomPool pool;  // the GIL guards it
  std::array<std::uint8_t, 10> random{};
  pool.take(random);
  return queue::make_message_id(std::chrono::system_clock::now().time_since_epoch(), random);
}

void register_queue_messages(pybind11::module_& module) {
  PyDateTime_IMPORT;
  if (PyDateTimeAPI == nullptr) {
    throw pybind11::error_already_set();
  }
  pybind11::class_<MessageFactory>(module, "MessageFactory", "How a queue's messages become Python objects.")
      .def(pybind11::init([](const pybind11::object& message_type, const pybind11::object& status_type,
                             const pybind11::object& stats_type, const pybind11::object& scan, bool text_timestamps) {
             auto factory = std::make_unique<MessageFactory>();
             factory->message_type = Ref::share(message_type.ptr());
             factory->stats_type = Ref::share(stats_type.ptr());
             factory->status_type = Ref::share(status_type.ptr());
             factory->pending = Ref::share(pybind11::object(status_type.attr("PENDING")).ptr());
             factory->delivered = Ref::share(pybind11::object(status_type.attr("DELIVERED")).ptr());
             factory->failed = Ref::share(pybind11::object(status_type.attr("FAILED")).ptr());
             factory->scan = Ref::share(scan.ptr());
             factory->text_timestamps = text_timestamps;
             return factory;
           }),
           pybind11::arg("message_type"), pybind11::arg("status_type"), pybind11::arg("stats_type"),
           pybind11::arg("scan"), pybind11::arg("text_timestamps"));
}

}  // namespace peercore::bindings
