// The end of a call on the fast path: its result, or its hand-over to Python. http_pool.cpp begins it.
#include "pool/pool_call.hpp"

#include <algorithm>
#include <cctype>
#include <string_view>

#include "pool/circuit_breaker.hpp"
#include "pool/http_exchange.hpp"
#include "pool/published_peer.hpp"
#include "pool/request_span.hpp"
#include "wire/json_reader.hpp"

namespace peercore::bindings {
namespace {

using CallKind = PoolCall::Kind;

// Methods of the manager, and of a peer's metrics.
PyObject *continue_ = nullptr, *continue_post_ = nullptr, *continue_json_post_ = nullptr;
PyObject *full_response_ = nullptr, *open_response_ = nullptr, *record_success_ = nullptr;

PublishedPeer& published_of(const PoolCall& call) noexcept { return *published_peer_of(call.published.get()); }

PyObject* or_none(const Ref& object) noexcept { return object ? object.get() : Py_None; }

// Only a failure needs the time, and Python records those.
void return_permit(PoolCall& call, pool::Outcome outcome) noexcept {
  if (call.permit) {
    breaker_object(published_of(call).breaker)->breaker.settle(std::move(call.permit), outcome, {});
  }
}

bool contains_ignoring_case(std::string_view text, std::string_view part) {
  const auto same = [](char a, char b) {
    return std::tolower(static_cast<unsigned char>(a)) == std::tolower(static_cast<unsigned char>(b));
  };
  return std::search(text.begin(), text.end(), part.begin(), part.end(), same) != text.end();
}

/// What `body_value` gives for a body in UTF-8. New reference; null, perhaps with an error set, when Python has to look
/// at it.
PyObject* value_of(const net::HttpResponse& response) {
  const std::string_view type = response.content_type();
  const std::string_view body = response.content();
  if (type == "application/json") {  // the usual case
    return read_json_body(body);
  }
  if (contains_ignoring_case(type, "charset") && !contains_ignoring_case(type, "charset=utf-8")) {
    return nullptr;
  }
  if (!contains_ignoring_case(type, "application/json")) {
    return PyUnicode_DecodeUTF8(body.data(), static_cast<Py_ssize_t>(body.size()), nullptr);
  }
  // Python tells JSON Lines from the other types whose names begin alike.
  return contains_ignoring_case(type, "application/json;") ? read_json_body(body) : nullptr;
}

bool is_success(int status) noexcept { return status >= 200 && status < 300; }

bool is_redirect(int status) noexcept {
  return status == 301 || status == 302 || status == 303 || status == 307 || status == 308;
}

/// Whether a retry, a redirect or an exception may follow from the status. The options decide that in Python.
bool status_needs_python(const PoolCall& call, int status) noexcept {
  if (PoolCall::has_whole_target(call.kind)) {
    return !is_success(status);
  }
  return status >= 500 || (is_redirect(status) && call.allow_redirects) || (status >= 400 && call.raise_for_status);
}

bool returns_response(const PoolCall& call) noexcept { return call.kind == CallKind::full || !call.read_response; }

/// What the call returns. New reference; null, perhaps with an error set, when Python has to look at the response.
PyObject* result_of(PyObject* object) {
  Exchange& exchange = exchange_of(object);
  const PoolCall& call = *exchange.call;
  const net::HttpResponse& response = exchange.http().response;
  const bool stores_cookie =
      response.sets_cookie && exchange.peer().keeps_cookies && !PoolCall::has_whole_target(call.kind);
  if (exchange.http().error || stores_cookie || status_needs_python(call, response.status)) {
    return nullptr;
  }
  if (call.kind == CallKind::single_post) {  // Python discards a body that has not arrived with the head
    return exchange.http().done() ? Py_NewRef(Py_None) : nullptr;
  }
  if (!returns_response(call)) {
    return call.kind == CallKind::json_post && exchange.body ? exchange.take() : value_of(response);
  }
  const Ref body_type = Ref::steal(Py_BuildValue("z", call.body_type));
  const Ref cut_after = call.read_response ? Ref() : Ref::steal(PyFloat_FromDouble(call.cut_after_s));
  if (!body_type || (!call.read_response && !cut_after)) {
    return nullptr;
  }
  return PyObject_CallMethodObjArgs(call.manager.get(), call.read_response ? full_response_ : open_response_, object,
                                    call.method.get(), or_none(call.headers), body_type.get(), cut_after.get(),
                                    nullptr);
}

/// The call's keywords, with its copies of the headers and the parameters. Null with a Python error set.
Ref options_of(const PoolCall& call) {
  Ref options = Ref::steal(call.keywords ? PyDict_Copy(call.keywords.get()) : PyDict_New());
  const bool is_whole = options && PyDict_SetItemString(options.get(), "headers", or_none(call.headers)) == 0 &&
                        PyDict_SetItemString(options.get(), "params", or_none(call.params)) == 0;
  return is_whole ? std::move(options) : Ref();
}

}  // namespace

Step finish_call(PyObject* exchange, PyObject** result) {
  Exchange& self = exchange_of(exchange);
  PoolCall& call = *self.call;
  const Ref value = Ref::steal(result_of(exchange));
  if (!value) {
    // Making a response runs Python code, which may have taken the body before a signal handler raised.
    if (returns_response(call) && PyErr_Occurred() != nullptr) {
      return Step::raised;
    }
    PyErr_Clear();  // Python's path raises the same error again, and counts it in the metrics
    return Step::delegate;
  }
  return_permit(call, pool::Outcome::success);
  call.keywords = Ref();  // an open response must not keep the caller's payload
  const Ref took = Ref::steal(PyFloat_FromDouble(self.elapsed().count() * 1e3));
  PyObject* metrics = published_of(call).metrics;
  const Ref recorded = took ? Ref::steal(PyObject_CallMethodOneArg(metrics, record_success_, took.get())) : Ref();
  if (!recorded || !end_span(call, self.http().response.status)) {
    return Step::raised;
  }
  *result = Py_NewRef(value.get());
  return Step::returned;
}

PyObject* continue_call(PyObject* exchange) {
  const Exchange& self = exchange_of(exchange);
  PoolCall& call = *self.call;
  const Ref admission = Ref::steal(new_admission(published_of(call).breaker, std::move(call.permit)));
  const Ref span = std::move(call.span);
  const Ref first = admission ? Ref::steal(PyTuple_Pack(3, exchange, admission.get(), or_none(span))) : Ref();
  if (!first) {
    return nullptr;
  }
  PyObject* const manager = call.manager.get();
  PyObject* const published = call.published.get();
  if (call.kind == CallKind::single_post) {
    return PyObject_CallMethodObjArgs(manager, continue_post_, published, first.get(), call.path.get(), self.body.get(),
                                      or_none(call.headers), nullptr);
  }
  const Ref options = options_of(call);
  call.keywords = Ref();
  const Ref json = options ? Ref::steal(PyBytes_FromStringAndSize(self.json.data(), std::ssize(self.json))) : Ref();
  if (!json) {
    return nullptr;
  }
  if (call.kind == CallKind::json_post) {
    return PyObject_CallMethodObjArgs(manager, continue_json_post_, published, first.get(), call.path.get(),
                                      options.get(), json.get(), or_none(self.body), nullptr);
  }
  PyObject* const is_full = call.kind == CallKind::full ? Py_True : Py_False;
  return PyObject_CallMethodObjArgs(manager, continue_, published, first.get(), call.method.get(), call.path.get(),
                                    options.get(), json.get(), is_full, nullptr);
}

void abandon_call(PoolCall& call) noexcept {
  return_permit(call, pool::Outcome::neutral);
  if (call.span) {
    const SavedError saved;
    if (!end_span(call, 0)) {
      PyErr_FormatUnraisable("Exception ignored while ending the span of an abandoned request");
    }
  }
}

void intern_pool_call() {
  continue_ = PyUnicode_InternFromString("_continue");
  continue_post_ = PyUnicode_InternFromString("_continue_post");
  continue_json_post_ = PyUnicode_InternFromString("_continue_json_post");
  full_response_ = PyUnicode_InternFromString("_full_response");
  open_response_ = PyUnicode_InternFromString("_open_response");
  record_success_ = PyUnicode_InternFromString("record_success");
}

}  // namespace peercore::bindings
