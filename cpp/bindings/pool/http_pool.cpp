// peercore._core.HttpPool: the fast path, for a request whose first attempt succeeds. Python does everything else.
#include <algorithm>
#include <cctype>
#include <cmath>
#include <cstddef>

#include "base/errors.hpp"
#include "base/loop_future.hpp"
#include "base/native_method.hpp"
#include "base/override_guard.hpp"
#include "base/registration.hpp"
#include "pool/circuit_breaker.hpp"
#include "pool/http_exchange.hpp"
#include "pool/http_request.hpp"
#include "wire/json_reader.hpp"

namespace peercore::bindings {
namespace {

PyObject *continue_ = nullptr, *record_success_ = nullptr, *connect_timeout_ = nullptr, *total_timeout_ = nullptr;
PyObject *get_ = nullptr, *post_ = nullptr, *find_native_ = nullptr, *continue_post_ = nullptr, *no_path_ = nullptr;
PyObject *total_ = nullptr, *connect_ = nullptr, *sock_connect_ = nullptr, *sock_read_ = nullptr;
PyObject *trace_api_ = nullptr, *tracer_provider_ = nullptr;

// Watches PooledConnectionManager.request, which `get` and `post` call through self.
OverrideGuard guard_;

/// The base of PooledConnectionManager.
struct HttpPoolObject {
  PyObject_HEAD
  PyObject* dict;
  PyObject* natives;  // dict: peer id -> a tuple of Field

  auto references() noexcept { return std::array{&natives}; }
  bool init() {
    natives = PyDict_New();
    return natives != nullptr;
  }
};

enum class Field : Py_ssize_t { native, owner, config, breaker, metrics, has_query, post_targets, count };

PyObject* field_of(PyObject* entry, Field field) noexcept {
  return PyTuple_GET_ITEM(entry, static_cast<Py_ssize_t>(field));
}

HttpPoolObject* as_pool(PyObject* object) noexcept { return reinterpret_cast<HttpPoolObject*>(object); }

PyMemberDef members[] = {
    {"_natives", T_OBJECT, offsetof(HttpPoolObject, natives), READONLY, "dict: peer id -> what the fast path needs."}};

// ---- one call

struct RequestCall {
  PyObject* peer_id;
  PyObject* method;
  PyObject* path;
  PyObject* json = nullptr;
  PyObject* headers = nullptr;
  PyObject* params = nullptr;
  PyObject* timeout = nullptr;
  PyObject* data = nullptr;  // bytes
  bool single_post = false;  // a call of `_post_once`
};

/// False for a method that Python has to check.
bool known_method(std::string_view name, bool& idempotent) {
  idempotent = name == "GET" || name == "HEAD" || name == "PUT" || name == "DELETE";
  return idempotent || name == "POST" || name == "PATCH";
}

// 0 and None mean no timeout. False for anything but a number: Python reports that.
bool timeout_of(PyObject* config, PyObject* name, double& seconds) {
  const Ref value = Ref::steal(PyObject_GetAttr(config, name));
  seconds = !value ? -1.0 : value.get() == Py_None ? 0.0 : PyFloat_AsDouble(value.get());
  if (PyErr_Occurred() != nullptr) {
    PyErr_Clear();
    return false;
  }
  return true;
}

// The call's `timeout=`, or else the peer's. False when Python has to read it, or a sock_* field is set.
bool timeouts_of(PyObject* given, PyObject* config, double& connect_s, double& total_s) {
  if (given == nullptr) {
    return timeout_of(config, connect_timeout_, connect_s) && timeout_of(config, total_timeout_, total_s);
  }
  if (PyFloat_CheckExact(given) || PyLong_CheckExact(given)) {
    total_s = PyFloat_AsDouble(given);
    return total_s >= 0.0 && std::isfinite(total_s);
  }
  double dial_s = 0.0, read_s = 0.0;
  return timeout_of(given, total_, total_s) && timeout_of(given, connect_, connect_s) &&
         timeout_of(given, sock_connect_, dial_s) && timeout_of(given, sock_read_, read_s) && dial_s <= 0.0 &&
         read_s <= 0.0;
}

// What `tracing.provider` tells, without the cost of a call into Python.
bool has_tracer_provider() {
  PyObject* api = PyDict_GetItemWithError(PyImport_GetModuleDict(), trace_api_);
  if (api == nullptr || !PyModule_Check(api)) [[likely]] {
    return false;
  }
  PyObject* provider = PyDict_GetItemWithError(PyModule_GetDict(api), tracer_provider_);
  return provider != nullptr && provider != Py_None;
}

// The caller of `submit` may change its headers or parameters before a retry reads them. Throws std::bad_alloc.
Ref copy_of_pairs(PyObject* given) {
  if (given == nullptr || (!PyDict_CheckExact(given) && !PyList_CheckExact(given))) {
    return Ref::share(given);
  }
  Ref copy = Ref::steal(PyDict_CheckExact(given) ? PyDict_Copy(given) : PySequence_List(given));
  if (!copy) {
    throw std::bad_alloc();
  }
  return copy;
}

// The body of a call that has no `json=`. False when Python has to convert or reject the arguments.
bool read_data(const RequestCall& call, RequestArguments& arguments) {
  if (call.data == nullptr || call.data == Py_None) {
    return !call.single_post;
  }
  if (!PyBytes_CheckExact(call.data) || (call.json != nullptr && call.json != Py_None)) {
    return false;
  }
  arguments.body = {PyBytes_AS_STRING(call.data), static_cast<std::size_t>(PyBytes_GET_SIZE(call.data))};
  arguments.is_json_body = call.single_post;
  arguments.key_allows_resend = !call.single_post;
  return true;
}

Step begin(PyObject* pool, const RequestCall& call, PyObject** result) {
  Ref entry = Ref::share(PyDict_GetItemWithError(as_pool(pool)->natives, call.peer_id));
  if (!entry && PyErr_Occurred() == nullptr) [[unlikely]] {  // perhaps the peer's first request
    entry = Ref::steal(PyObject_CallMethodOneArg(pool, find_native_, call.peer_id));
  }
  if (!entry || !PyTuple_CheckExact(entry.get()) ||
      PyTuple_GET_SIZE(entry.get()) != static_cast<Py_ssize_t>(Field::count)) {
    return PyErr_Occurred() != nullptr ? Step::raised : Step::delegate;
  }
  Ref path = call.single_post ? Ref::steal(PyObject_GetItem(field_of(entry.get(), Field::post_targets), call.path))
                              : Ref::share(call.path);
  if (!path) {
    return Step::raised;
  }
  const std::shared_ptr<HttpPeer>& peer = peer_of(field_of(entry.get(), Field::native));
  pool::CircuitBreaker* breaker = pristine_breaker_of(field_of(entry.get(), Field::breaker));
  const char* method = PyUnicode_Check(call.method) ? PyUnicode_AsUTF8(call.method) : nullptr;
  double connect_s = 0.0, total_s = 0.0;
  net::HttpRequest request;
  request.streaming = call.single_post;  // the response's body is not needed, and may never end
  request.decode = !call.single_post;
  RequestArguments arguments{.params = call.params,
                             .headers = call.headers,
                             .json = call.json,
                             .redirected = call.single_post,
                             .add_peer_headers = true};
  // A probe can change the breaker's state, which Python's path logs.
  const bool closed = breaker != nullptr && breaker->state() == pool::CircuitBreaker::State::closed;
  const bool accepts_path = call.single_post || field_of(entry.get(), Field::has_query) == Py_False;
  if (peer->has_cookies || !closed || !accepts_path || has_tracer_provider() || method == nullptr ||
      !known_method(method, request.idempotent) || !read_data(call, arguments) ||
      !timeouts_of(call.timeout, field_of(entry.get(), Field::config), connect_s, total_s)) {
    PyErr_Clear();
    return Step::delegate;
  }
  std::string target;
  switch (build_request(*peer, method, path.get(), arguments, request, target)) {
    case Built::ready:
      break;
    case Built::unusual:
      return Step::delegate;
    case Built::failed:
      if (call.single_post || call.data != nullptr) {  // Python raises it again, and counts it in the metrics
        PyErr_Clear();
        return Step::delegate;
      }
      return Step::raised;
  }
  Ref headers = copy_of_pairs(call.headers), params = copy_of_pairs(call.params);
  std::optional<pool::Permit> permit = breaker->admit({});  // a closed breaker needs no time
  if (!permit) {
    return Step::delegate;
  }
  auto state = std::make_unique<PoolCall>();
  state->permit = std::move(*permit);
  state->manager = Ref::share(pool);
  state->entry = std::move(entry);
  state->arguments = {Ref::share(call.method), std::move(path), std::move(headers), std::move(params),
                      Ref::share(call.timeout)};
  state->single_post = call.single_post;
  *result = new_exchange(peer, std::move(request), std::move(target), connect_s, total_s);
  if (*result == nullptr) {
    return_permit(*state, pool::Outcome::neutral);
    return Step::raised;
  }
  Exchange& exchange = exchange_of(*result);
  exchange.http().deadlines.read_timeout = peer->defaults().read_timeout;
  exchange.body = Ref::share(call.data);
  exchange.call = std::move(state);
  return Step::await;
}

Step run_request(NativeCall& call, PyObject** result) {
  const auto [peer_id, method, path, json, headers, params, timeout] = call.arguments;
  return begin(call.self, {peer_id, method, path, json, headers, params, timeout}, result);
}

// Has a Task continue a request that the fast path cannot finish. False with a Python error set.
bool hand_to_python(PyObject* exchange, PyObject* outcome) {
  const Ref manager = Ref::share(exchange_of(exchange).call->manager.get());
  const Ref rest = Ref::steal(continue_call(exchange));
  const Ref task =
      rest ? Ref::steal(PyObject_CallMethod(manager.get(), "_finish_in_task", "OO", rest.get(), outcome)) : Ref();
  if (task) {
    set_future_source(outcome, task.get());
  }
  return static_cast<bool>(task);
}

// Completes a submitted future from the exchange that is its source.
PyObject* deliver(PyObject* /*unused*/, PyObject* outcome) {
  const Ref exchange = Ref::share(source_of(outcome));
  if (!exchange) {  // cancelled
    Py_RETURN_NONE;
  }
  PyObject* result = nullptr;
  const Step step = finish_call(exchange_of(exchange.get()), &result);
  const Ref value = Ref::steal(result);
  if (step == Step::returned) [[likely]] {
    set_future_result(outcome, value.get());
  } else if (step == Step::raised || !hand_to_python(exchange.get(), outcome)) {
    if (PyErr_ExceptionMatches(PyExc_Exception) == 0) {
      return nullptr;  // KeyboardInterrupt ends the loop's run
    }
    set_future_exception(outcome, take_exception().get());
  }
  Py_RETURN_NONE;
}

PyMethodDef deliver_method = {"deliver", Guarded<deliver>::call, METH_O, "deliver(future): set its result."};

Step run_submit(NativeCall& call, PyObject** result) {
  if (!guard_.pristine(Py_TYPE(call.self), as_pool(call.self)->dict)) {
    return Step::delegate;
  }
  PyObject* made = nullptr;
  const Step begun = run_request(call, &made);
  const Ref exchange = Ref::steal(made);
  if (begun != Step::await) {
    return begun;
  }
  static PyObject* const callback = PyCFunction_New(&deliver_method, nullptr);
  return return_or_raise(exchange_of(exchange.get()).submit(callback), result);
}

Step run_by_method(PyObject* method, NativeCall& call, PyObject** result) {
  if (!guard_.pristine(Py_TYPE(call.self), as_pool(call.self)->dict)) {
    return Step::delegate;
  }
  const auto [peer_id, path, json, headers, params, timeout, data] = call.arguments;
  return begin(call.self, {peer_id, method, path, json, headers, params, timeout, data}, result);
}

Step run_get(NativeCall& call, PyObject** result) { return run_by_method(get_, call, result); }
Step run_post(NativeCall& call, PyObject** result) { return run_by_method(post_, call, result); }

Step run_post_once(NativeCall& call, PyObject** result) {
  const auto [peer_id, body, headers, path] = call.first<4>();
  const RequestCall post{.peer_id = peer_id,
                         .method = post_,
                         .path = path != nullptr ? path : no_path_,
                         .headers = headers,
                         .data = body,
                         .single_post = true};
  return begin(call.self, post, result);
}

constexpr NativeOperation kRequest{
    .name = "http_pool.request",
    .run = Guarded<run_request, Step::raised>::call,
    .parameters = {"peer_id", "method", "path", "json", "headers", "params", "timeout"},
    .required = 3,
    .positional = 3,
};
constexpr NativeOperation kSubmit{
    .name = "http_pool.submit",
    .run = Guarded<run_submit, Step::raised>::call,
    .parameters = {"peer_id", "method", "path", "json", "headers", "params", "timeout"},
    .required = 3,
    .positional = 3,
    .synchronous = true,
};
constexpr NativeOperation kGet{
    .name = "http_pool.get",
    .run = Guarded<run_get, Step::raised>::call,
    .parameters = {"peer_id", "path", "json", "headers", "params", "timeout"},
    .required = 2,
    .positional = 2,
};
constexpr NativeOperation kPost{
    .name = "http_pool.post",
    .run = Guarded<run_post, Step::raised>::call,
    .parameters = {"peer_id", "path", "json", "headers", "params", "timeout", "data"},
    .required = 2,
    .positional = 2,
};
constexpr NativeOperation kPostOnce{
    .name = "http_pool.post_once",
    .run = Guarded<run_post_once, Step::raised>::call,
    .parameters = {"peer_id", "body", "headers", "path"},
    .required = 2,
    .positional = 3,
};

// ---- responses

bool contains_ignoring_case(std::string_view text, std::string_view part) {
  const auto same = [](char a, char b) {
    return std::tolower(static_cast<unsigned char>(a)) == std::tolower(static_cast<unsigned char>(b));
  };
  return std::search(text.begin(), text.end(), part.begin(), part.end(), same) != text.end();
}

/// What v1.2's `request` gives for a body in UTF-8. New reference; null, perhaps with an error set, when Python has to
/// look at it.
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
  return read_json_body(body);
}

bool is_redirect(int status) noexcept {
  return status == 301 || status == 302 || status == 303 || status == 307 || status == 308;
}

/// What the call returns. New reference; null, perhaps with an error set, when Python has to look at the response.
PyObject* result_of(const PoolCall& call, const HttpPeer& peer, const net::HttpExchange& http) {
  const int status = http.response.status;
  if (http.error || (http.response.sets_cookie && !peer.ignores_cookies)) {
    return nullptr;
  }
  if (call.single_post) {  // Python discards a body that has not arrived with the head
    return status >= 200 && status < 300 && http.done() ? Py_NewRef(Py_None) : nullptr;
  }
  if (status >= 500 || is_redirect(status) || (status >= 400 && peer.raise_for_status) ||
      (status == 429 && contains_ignoring_case(http.response.fields, "retry-after:"))) {
    return nullptr;
  }
  return value_of(http.response);
}

PyObject* bind(PyObject* /*module*/, PyObject* type) {
  return guard_.watch(type, {"request"}) ? Py_NewRef(Py_None) : nullptr;
}

PyMethodDef functions[] = {
    {"_bind_http_pool", bind, METH_O, "_bind_http_pool(manager, /)\n--\n\nCalled once, with PooledConnectionManager."},
    {nullptr, nullptr, 0, nullptr}};

}  // namespace

void return_permit(PoolCall& call, pool::Outcome outcome) {
  if (call.permit) {  // only a failure needs the time, and Python records those
    breaker_object(field_of(call.entry.get(), Field::breaker))->breaker.settle(std::move(call.permit), outcome, {});
  }
}

Step finish_call(Exchange& exchange, PyObject** result) {
  PoolCall& call = *exchange.call;
  const Ref value = Ref::steal(result_of(call, exchange.peer(), exchange.http()));
  if (!value) {
    PyErr_Clear();  // raised again, and accounted for, in Python
    return Step::delegate;
  }
  return_permit(call, pool::Outcome::success);
  const Ref took = Ref::steal(PyFloat_FromDouble(exchange.elapsed().count() * 1e3));
  PyObject* metrics = field_of(call.entry.get(), Field::metrics);
  const Ref recorded = took ? Ref::steal(PyObject_CallMethodOneArg(metrics, record_success_, took.get())) : Ref();
  if (!recorded) {
    return Step::raised;
  }
  *result = Py_NewRef(value.get());
  return Step::returned;
}

PyObject* continue_call(PyObject* exchange) {
  PoolCall& call = *exchange_of(exchange).call;
  const auto& [method, path, headers, params, timeout] = call.arguments;
  const Ref options = Ref::steal(PyDict_New());
  for (const auto& [name, value] :
       {std::pair("headers", headers.get()), std::pair("params", params.get()), std::pair("timeout", timeout.get()),
        std::pair("data", exchange_of(exchange).body.get())}) {
    if (!options || (value != nullptr && PyDict_SetItemString(options.get(), name, value) < 0)) {
      return nullptr;
    }
  }
  constexpr std::string_view kEndOfHead = "\r\n\r\n";
  std::string_view sent = exchange_of(exchange).http().request.bytes;
  sent.remove_prefix(sent.find(kEndOfHead) + kEndOfHead.size());
  const Ref json = Ref::steal(PyBytes_FromStringAndSize(sent.data(), std::ssize(sent)));
  if (!json) {
    return nullptr;
  }
  const Ref admission = Ref::steal(new_admission(field_of(call.entry.get(), Field::breaker), std::move(call.permit)));
  if (!admission) {
    return nullptr;
  }
  PyObject* owner = field_of(call.entry.get(), Field::owner);
  if (call.single_post) {
    return PyObject_CallMethodObjArgs(call.manager.get(), continue_post_, owner, path.get(), options.get(),
                                      admission.get(), exchange, nullptr);
  }
  return PyObject_CallMethodObjArgs(call.manager.get(), continue_, owner, method.get(), path.get(), options.get(),
                                    json.get(), admission.get(), exchange, nullptr);
}

bool register_http_pool(PyObject* module) {
  continue_ = PyUnicode_InternFromString("_continue");
  continue_post_ = PyUnicode_InternFromString("_continue_post");
  no_path_ = PyUnicode_InternFromString("");
  record_success_ = PyUnicode_InternFromString("record_success");
  connect_timeout_ = PyUnicode_InternFromString("connect_timeout");
  total_timeout_ = PyUnicode_InternFromString("total_timeout");
  total_ = PyUnicode_InternFromString("total");
  connect_ = PyUnicode_InternFromString("connect");
  sock_connect_ = PyUnicode_InternFromString("sock_connect");
  sock_read_ = PyUnicode_InternFromString("sock_read");
  find_native_ = PyUnicode_InternFromString("_find_native");
  trace_api_ = PyUnicode_InternFromString("opentelemetry.trace");
  tracer_provider_ = PyUnicode_InternFromString("_TRACER_PROVIDER");
  get_ = PyUnicode_InternFromString("GET");
  post_ = PyUnicode_InternFromString("POST");
  add_operations<HttpPoolObject>({&kRequest, &kSubmit, &kGet, &kPost, &kPostOnce});
  return add_type<HttpPoolObject>(
             module, {.name = "peercore._core.HttpPool", .create = new_object<HttpPoolObject>, .members = members}) &&
         PyModule_AddFunctions(module, functions) == 0;
}

}  // namespace peercore::bindings
