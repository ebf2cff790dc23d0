#include "queue/queue_responses.hpp"

#include <algorithm>
#include <chrono>
#include <string>

#include "base/datetime.hpp"
#include "peercore/queue/timestamp.hpp"
#include "queue/claimed_rows.hpp"
#include "wire/json_reader.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using queue::Message;

// The classes and options with which one queue's messages become Python objects.
struct MessageFactory {
  py::object message_type;
  py::object stats_type;
  py::object status_type;
  py::object pending;  // the members of `status_type`
  py::object delivered;
  py::object failed;
  py::object scan;  // json.JSONDecoder().scan_once, or None if `message_type` takes the payload's text, as bytes
  bool text_timestamps = false;
};

// SQLite's text need not be UTF-8. Such a row counts as unreadable and is returned only on request.
py::object text_of(const std::string& bytes) {
  return steal_or_raise(PyUnicode_DecodeUTF8(bytes.data(), static_cast<Py_ssize_t>(bytes.size()), "replace"));
}

py::object scalar_of(const queue::Scalar& value) {
  const auto* const text = std::get_if<std::string>(&value);
  return text != nullptr ? text_of(*text) : py::cast(value);
}

py::object time_of(const std::optional<std::string>& text, bool as_text) {
  if (!text || as_text) {
    return text ? text_of(*text) : py::none();
  }
  const auto instant = queue::parse_instant(*text);
  if (!instant) {
    PyErr_Format(PyExc_ValueError, "unreadable time %R in the queue's file", text_of(*text).ptr());
    throw py::error_already_set();
  }
  return steal_or_raise(make_datetime({instant->time_since_epoch().count(), 0}));
}

py::object payload_of(const MessageFactory& factory, const Message& message) {
  const std::string& text = message.payload;
  if (factory.scan.is_none()) {
    return py::bytes(text);
  }
  if (!message.readable) {  // as in v1.2: json.loads says where the text is wrong
    return py::module_::import("json").attr("loads")(text_of(text));
  }
  if (PyObject* const value = try_read_json(text); value != nullptr || PyErr_Occurred() != nullptr) {
    return steal_or_raise(value);
  }
  try {
    return py::tuple(factory.scan(text, std::min(text.find_first_not_of(" \t\n\r"), text.size())))[0];
  } catch (const py::error_already_set& error) {
    if (!error.matches(PyExc_RecursionError)) {
      throw;
    }
  }
  throw_error({Errc::invalid_argument, "a payload in the queue's file is nested too deep for this interpreter"});
}

py::object status_of(const MessageFactory& factory, queue::Status status) {
  switch (status) {
    case queue::Status::pending:
      return factory.pending;
    case queue::Status::delivered:
      return factory.delivered;
    case queue::Status::failed:
      return factory.failed;
    case queue::Status::other:
      break;
  }
  return factory.status_type("");  // raises ValueError, as v1.2's lookup does
}

template <class Counts>
py::object dict_of_counts(const Counts& counts) {
  py::dict dict;
  for (const auto& [name, count] : counts) {
    dict[text_of(name)] = count;
  }
  return dict;
}

// One overload for each type of response, and for what those contain.
struct ResponseConverter {
  const py::object& context;
  mutable const MessageFactory* cached_factory = nullptr;

  [[nodiscard]] const MessageFactory& factory() const {
    cached_factory = cached_factory != nullptr ? cached_factory : context.cast<const MessageFactory*>();
    return *cached_factory;
  }

  py::object operator()(std::monostate /*nothing*/) const { return context; }
  py::object operator()(bool value) const { return py::bool_(value); }
  py::object operator()(std::int64_t value) const { return py::int_(value); }
  py::object operator()(const std::string& value) const { return text_of(value); }

  template <class First, class Second>
  py::object operator()(const std::pair<First, Second>& pair) const {
    return py::make_tuple((*this)(pair.first), (*this)(pair.second));
  }

  template <class Value>
  py::object operator()(const std::optional<Value>& value) const {
    return value ? (*this)(*value) : py::none();
  }

  template <class Value>
  py::object operator()(const std::vector<Value>& values) const {
    py::list list;
    for (const Value& value : values) {
      list.append((*this)(value));
    }
    return list;
  }

  py::object operator()(const queue::Counts& counts) const { return dict_of_counts(counts); }

  py::object operator()(const queue::SliceResult& slice) const {
    const py::object cursor = slice.more ? py::cast(slice.last_row) : py::object(py::none());
    return py::make_tuple(slice.total, slice.pending, cursor);
  }

  py::object operator()(queue::Failure failure) const {
    if (context.ptr() != Py_True) {
      return py::bool_(failure == queue::Failure::retry);
    }
    return py::str(failure == queue::Failure::retry ? "retry" : failure == queue::Failure::dead ? "dead" : "lost");
  }

  py::object operator()(const Message& message) const {
    const bool as_text = factory().text_timestamps;
    const std::array fields{text_of(message.message_id),
                            text_of(message.sender_id),
                            text_of(message.recipient_id),
                            text_of(message.message_type),
                            payload_of(factory(), message),
                            message.priority ? scalar_of(*message.priority) : py::none(),
                            time_of(message.created_at, as_text),
                            time_of(message.expires_at, as_text),
                            status_of(factory(), message.status),
                            (*this)(message.retry_count),
                            scalar_of(message.max_retries.value_or(queue::kDefaultMaxRetries)),
                            time_of(message.next_retry_at, as_text)};
    return std::apply(factory().message_type, fields);
  }

  py::object operator()(const queue::RawValue& value) const {
    using Kind = queue::RawValue::Kind;
    switch (value.kind) {
      case Kind::integer:
        return py::int_(value.integer);
      case Kind::real:
        return py::float_(value.real);
      case Kind::text:
        return text_of(value.bytes);
      case Kind::blob:
        return py::bytes(value.bytes);
      case Kind::null:
        break;
    }
    return py::none();
  }

  py::object operator()(const queue::Record& record) const {
    const py::tuple columns(context);
    py::dict dict;
    for (std::size_t i = 0; i < record.size(); ++i) {
      dict[columns[i]] = (*this)(record[i]);
    }
    return dict;
  }

  py::object operator()(const queue::Attempt& attempt) const {
    py::dict dict;
    dict["attempted_at"] = (*this)(attempt.attempted_at);
    dict["success"] = attempt.success ? (*this)(*attempt.success != 0) : py::none();
    dict["error_message"] = (*this)(attempt.error);
    return dict;
  }

  py::object operator()(queue::Claim& claim) const {
    std::optional<double> next_due_s;
    if (const auto instant = claim.next_due ? queue::parse_instant(*claim.next_due) : std::nullopt) {
      next_due_s = std::chrono::duration<double>(instant->time_since_epoch()).count();
    }
    return py::make_tuple(ClaimedRows{std::move(claim.messages), context}, text_of(claim.cursor), next_due_s,
                          (*this)(claim.unreadable), (*this)(claim.suspects), (*this)(claim.repeat_suspects));
  }

  py::object operator()(const queue::Stats& stats) const {
    return factory().stats_type(stats.total, stats.pending, stats.delivered, stats.failed,
                                dict_of_counts(stats.by_recipient));
  }
};

}  // namespace

py::object response_to_python(storage::Response response, const py::object& context) {
  return std::visit(ResponseConverter{context}, response);
}

py::object message_to_python(const Message& row, const py::object& factory) { return ResponseConverter{factory}(row); }

py::object recipient_to_python(const Message& row) { return text_of(row.recipient_id); }

queue::RawValue raw_value_of(py::handle value) {
  using Kind = queue::RawValue::Kind;
  queue::RawValue raw;
  if (PyUnicode_Check(value.ptr())) {
    raw.kind = Kind::text;
    raw.bytes = py::reinterpret_borrow<py::str>(value);
  } else if (PyLong_Check(value.ptr())) {
    raw.kind = Kind::integer;
    raw.integer = PyLong_AsLongLong(value.ptr());
  } else if (PyFloat_Check(value.ptr())) {
    raw.kind = Kind::real;
    raw.real = PyFloat_AS_DOUBLE(value.ptr());
  } else if (PyBytes_Check(value.ptr())) {
    raw.kind = Kind::blob;
    raw.bytes = py::reinterpret_borrow<py::bytes>(value);
  } else if (!value.is_none()) {
    PyErr_Format(PyExc_TypeError, "a queue's file holds no %.200s", Py_TYPE(value.ptr())->tp_name);
  }
  if (PyErr_Occurred() != nullptr) {
    throw py::error_already_set();
  }
  return raw;
}

[[gnu::cold]] void register_queue_messages(py::module_& module) {
  if (!prepare_datetime()) {
    throw py::error_already_set();
  }
  py::class_<MessageFactory>(module, "MessageFactory", "How a queue's messages become Python objects.")
      .def(py::init([](const py::object& message_type, const py::object& status_type, const py::object& stats_type,
                       const py::object& scan, bool text_timestamps) {
             return MessageFactory{message_type,
                                   stats_type,
                                   status_type,
                                   status_type.attr("PENDING"),
                                   status_type.attr("DELIVERED"),
                                   status_type.attr("FAILED"),
                                   scan,
                                   text_timestamps};
           }),
           py::arg("message_type"), py::arg("status_type"), py::arg("stats_type"), py::arg("scan"),
           py::arg("text_timestamps"));
  py::class_<ClaimedRows>(module, "ClaimedRows", "The messages of a claim from a file, until a schedule takes them.")
      .def("__len__", [](const ClaimedRows& self) { return self.rows.size(); })
      .def("__getitem__", [](const ClaimedRows& self, std::size_t index) {
        return message_to_python(Message(self.rows.at(index)), self.factory);  // a copy, since Python code runs
      });
}

}  // namespace peercore::bindings
