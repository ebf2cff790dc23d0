#include "pool/request_options.hpp"

#include <algorithm>
#include <cmath>

#include "base/dict_items.hpp"

namespace peercore::bindings {
namespace {

// Keywords of a call.
PyObject *json_ = nullptr, *data_ = nullptr, *headers_ = nullptr, *params_ = nullptr, *timeout_ = nullptr;
PyObject *deadline_ = nullptr, *raise_for_status_ = nullptr, *allow_redirects_ = nullptr, *retry_ = nullptr;
PyObject* read_response_ = nullptr;
// Attributes of a PeerConnectionPool, and of aiohttp's ClientTimeout.
PyObject *connect_timeout_ = nullptr, *total_timeout_ = nullptr;
PyObject *total_ = nullptr, *connect_ = nullptr, *sock_connect_ = nullptr, *sock_read_ = nullptr;

bool is_given(PyObject* value) noexcept { return value != nullptr && value != Py_None; }

// Empty unless it is a finite float or int that is at least 0.
std::optional<double> plain_seconds(PyObject* value) {
  if (!PyFloat_CheckExact(value) && !PyLong_CheckExact(value)) {
    return std::nullopt;
  }
  const double seconds = PyFloat_AsDouble(value);
  if (seconds < 0.0 || !std::isfinite(seconds)) {
    PyErr_Clear();  // an int may have overflowed
    return std::nullopt;
  }
  return seconds;
}

// None means no timeout, as 0 does. False for anything but a number.
bool read_timeout_attribute(PyObject* object, PyObject* name, double& seconds) {
  const Ref value = Ref::steal(PyObject_GetAttr(object, name));
  seconds = !value ? -1.0 : value.get() == Py_None ? 0.0 : PyFloat_AsDouble(value.get());
  if (PyErr_Occurred() != nullptr) {
    PyErr_Clear();
    return false;
  }
  return true;
}

// False also for a ClientTimeout with a sock_* field.
bool read_given_timeout(PyObject* given, AttemptTimeouts& timeouts) {
  if (const std::optional<double> seconds = given == Py_None ? 0.0 : plain_seconds(given)) {
    timeouts.total_s = *seconds;
    return true;
  }
  double dial_s = 0.0, read_s = 0.0;
  return read_timeout_attribute(given, total_, timeouts.total_s) &&
         read_timeout_attribute(given, connect_, timeouts.connect_s) &&
         read_timeout_attribute(given, sock_connect_, dial_s) && read_timeout_attribute(given, sock_read_, read_s) &&
         dial_s <= 0.0 && read_s <= 0.0;
}

}  // namespace

std::optional<RequestOptions> read_request_options(PyObject* keywords) {
  RequestOptions options;
  if (keywords == nullptr) {
    return options;
  }
  const auto values = items_named(keywords, std::array{json_, data_, headers_, params_, timeout_, deadline_,
                                                       raise_for_status_, allow_redirects_, retry_, read_response_});
  const auto known = std::count_if(values.begin(), values.end(), [](PyObject* value) { return value != nullptr; });
  const auto [json, data, headers, params, timeout, deadline, raise_for_status, allow_redirects, retry, read_response] =
      values;
  const auto is_flag = [](PyObject* value) { return value == nullptr || PyBool_Check(value); };
  if (known != PyDict_GET_SIZE(keywords) || !is_flag(allow_redirects) || !is_flag(retry) || !is_flag(read_response) ||
      (is_given(raise_for_status) && !PyBool_Check(raise_for_status))) {
    return std::nullopt;
  }
  if (is_given(deadline)) {
    options.deadline_s = plain_seconds(deadline).value_or(0.0);
    if (options.deadline_s == 0.0) {  // invalid, or over already
      return std::nullopt;
    }
  }
  if (is_given(raise_for_status)) {
    options.raise_for_status = raise_for_status == Py_True;
  }
  options.json = is_given(json) ? json : nullptr;
  options.data = is_given(data) ? data : nullptr;
  options.headers = headers;
  options.params = params;
  options.timeout = timeout;
  options.allow_redirects = allow_redirects != Py_False;
  options.retry = retry == Py_True;
  options.read_response = read_response != Py_False;
  return options;
}

std::optional<AttemptTimeouts> read_timeouts(const RequestOptions& options, PyObject* config,
                                             bool keeps_connect_timeout) {
  AttemptTimeouts timeouts;
  const bool readable = options.timeout != nullptr
                            ? read_given_timeout(options.timeout, timeouts)
                            : read_timeout_attribute(config, connect_timeout_, timeouts.connect_s) &&
                                  read_timeout_attribute(config, total_timeout_, timeouts.total_s);
  const bool lacks_connect_timeout = keeps_connect_timeout && timeouts.connect_s <= 0.0;
  if (!readable || (lacks_connect_timeout && !read_timeout_attribute(config, connect_timeout_, timeouts.connect_s))) {
    return std::nullopt;
  }
  if (options.deadline_s > 0.0) {
    timeouts.total_s = timeouts.total_s > 0.0 ? std::min(timeouts.total_s, options.deadline_s) : options.deadline_s;
  }
  return timeouts;
}

void intern_request_options() {
  json_ = PyUnicode_InternFromString("json");
  data_ = PyUnicode_InternFromString("data");
  headers_ = PyUnicode_InternFromString("headers");
  params_ = PyUnicode_InternFromString("params");
  timeout_ = PyUnicode_InternFromString("timeout");
  deadline_ = PyUnicode_InternFromString("deadline");
  raise_for_status_ = PyUnicode_InternFromString("raise_for_status");
  allow_redirects_ = PyUnicode_InternFromString("allow_redirects");
  retry_ = PyUnicode_InternFromString("retry");
  read_response_ = PyUnicode_InternFromString("read_response");
  connect_timeout_ = PyUnicode_InternFromString("connect_timeout");
  total_timeout_ = PyUnicode_InternFromString("total_timeout");
  total_ = PyUnicode_InternFromString("total");
  connect_ = PyUnicode_InternFromString("connect");
  sock_connect_ = PyUnicode_InternFromString("sock_connect");
  sock_read_ = PyUnicode_InternFromString("sock_read");
}

}  // namespace peercore::bindings
