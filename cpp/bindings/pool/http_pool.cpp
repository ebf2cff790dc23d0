// peercore._core.HttpPool: the fast path, for a request whose first attempt succeeds. Python does everything else.
#include <algorithm>
#include <cctype>
#include <cstddef>

#include "base/errors.hpp"
#include "base/loop_future.hpp"
#include "base/native_method.hpp"
#include "base/override_guard.hpp"
#include "base/registration.hpp"
#include "pool/circuit_breaker.hpp"
#include "pool/http_exchange.hpp"
#include "pool/http_request.hpp"
#include "pool/published_peer.hpp"
#include "pool/request_options.hpp"
#include "wire/json_reader.hpp"

namespace peercore::bindings {
namespace {

using CallKind = PoolCall::Kind;

PyObject *continue_ = nullptr, *continue_post_ = nullptr, *find_native_ = nullptr, *full_response_ = nullptr;
PyObject *record_success_ = nullptr, *max_retries_ = nullptr, *get_ = nullptr, *post_ = nullptr, *no_path_ = nullptr;
PyObject *continue_json_post_ = nullptr, *trace_api_ = nullptr, *tracer_provider_ = nullptr;

// Watches PooledConnectionManager.request, which `get` and `post` call through self.
OverrideGuard guard_;

/// The base of PooledConnectionManager.
struct HttpPoolObject {
  PyObject_HEAD
  PyObject* dict;
  PyObject* natives;  // dict: peer id -> PublishedPeer

  auto references() noexcept { return std::array{&natives}; }
  bool init() {
    natives = PyDict_New();
    return natives != nullptr;
  }
};

PublishedPeer& published_of(const PoolCall& call) noexcept { return *published_peer_of(call.published.get()); }

HttpPoolObject* as_pool(PyObject* object) noexcept { return reinterpret_cast<HttpPoolObject*>(object); }

PyMemberDef members[] = {
    {"_natives", T_OBJECT, offsetof(HttpPoolObject, natives), READONLY, "dict: peer id -> what the fast path needs."}};

// ---- one call

struct RequestCall {
  CallKind kind;
  PyObject* peer_id;
  PyObject* method;
  PyObject* path;
  PyObject* keywords;  // those that `options` was read from, or null
  RequestOptions options;
  bool reuse_idle = false;  // see net::HttpRequest
};

/// False for a method that Python has to check.
bool known_method(std::string_view name, bool& idempotent) {
  idempotent = name == "GET" || name == "HEAD" || name == "PUT" || name == "DELETE";
  return idempotent || name == "POST" || name == "PATCH";
}

// False also for a `max_retries` that only Python can judge.
bool allows_an_attempt(const PublishedPeer& published) {
  if (!published.may_have_no_attempt) {
    return true;
  }
  const Ref attempts = Ref::steal(PyObject_GetAttr(published.config, max_retries_));
  return attempts && PyLong_CheckExact(attempts.get()) && PyLong_AsLong(attempts.get()) >= 1;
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

// The content types are those of Python's `body_of`. False when Python has to convert or reject the arguments.
bool read_body(const RequestCall& call, RequestArguments& arguments) {
  PyObject* const data = call.options.data;
  if (data == nullptr) {
    arguments.json = call.options.json;
    arguments.body_type = arguments.json != nullptr ? "application/json" : nullptr;
    return true;
  }
  if (call.options.json != nullptr) {
    return false;
  }
  if (PyBytes_CheckExact(data)) {
    arguments.body = {PyBytes_AS_STRING(data), static_cast<std::size_t>(PyBytes_GET_SIZE(data))};
    arguments.body_type = call.kind == CallKind::single_post ? "application/json" : "application/octet-stream";
    return true;
  }
  arguments.body_type = "text/plain; charset=utf-8";
  return call.kind != CallKind::single_post && PyUnicode_CheckExact(data) && view_text(data, arguments.body);
}

// Whether the call goes to one of the peer's `post_targets`.
bool has_whole_target(CallKind kind) noexcept { return kind == CallKind::single_post || kind == CallKind::json_post; }

// Whether the peer's present state lets this call go out without Python. It may leave a Python error set.
bool can_skip_python(const PublishedPeer& published, const pool::CircuitBreaker* breaker, CallKind kind) {
  // A probe can change the breaker's state, which Python's path logs.
  const bool closed = breaker != nullptr && breaker->state() == pool::CircuitBreaker::State::closed;
  return closed && !(*published.http)->has_cookies && !has_tracer_provider() &&
         (has_whole_target(kind) || (!published.has_query && allows_an_attempt(published)));
}

// Python's path raises the same error again, and counts it in the metrics.
Step leave_to_python() {
  PyErr_Clear();
  return Step::delegate;
}

Step begin(PyObject* pool, const RequestCall& call, PyObject** result) {
  Ref found = Ref::share(PyDict_GetItemWithError(as_pool(pool)->natives, call.peer_id));
  if (!found && PyErr_Occurred() == nullptr) [[unlikely]] {  // perhaps the peer's first request
    found = Ref::steal(PyObject_CallMethodOneArg(pool, find_native_, call.peer_id));
  }
  const PublishedPeer* const published = found ? published_peer_of(found.get()) : nullptr;
  if (published == nullptr) {
    return PyErr_Occurred() != nullptr ? Step::raised : Step::delegate;
  }
  const bool single_post = call.kind == CallKind::single_post;
  const bool whole_target = has_whole_target(call.kind);
  Ref path = whole_target ? Ref::steal(PyObject_GetItem(published->post_targets, call.path)) : Ref::share(call.path);
  if (!path) {
    return Step::raised;
  }
  const RequestOptions& options = call.options;
  const std::shared_ptr<HttpPeer>& peer = *published->http;
  pool::CircuitBreaker* breaker = pristine_breaker_of(published->breaker);
  const std::optional<AttemptTimeouts> timeouts = read_timeouts(options, published->config);
  net::HttpRequest request;
  request.streaming = single_post;  // the response's body may never end
  request.decode = !single_post;
  request.reuse_idle = call.reuse_idle;
  RequestArguments arguments{.params = options.params,
                             .headers = options.headers,
                             .key_allows_resend = !whole_target,
                             .redirected = whole_target,
                             .add_peer_headers = true};
  std::string_view method;
  if (!timeouts || !can_skip_python(*published, breaker, call.kind) || !view_text(call.method, method) ||
      !known_method(method, request.idempotent) || !read_body(call, arguments)) {
    return leave_to_python();
  }
  request.idempotent = request.idempotent || options.retry;
  std::string target;
  if (build_request(*peer, method, path.get(), arguments, request, target) != Built::ready) {
    return leave_to_python();
  }
  auto state = std::make_unique<PoolCall>();
  state->kind = call.kind;
  state->raise_for_status =
      options.raise_for_status.value_or(peer->raise_for_status.value_or(call.kind == CallKind::body));
  state->allow_redirects = options.allow_redirects;
  state->body_type = arguments.body_type;
  state->manager = Ref::share(pool);
  state->published = std::move(found);
  state->method = Ref::share(call.method);
  state->path = std::move(path);
  state->keywords = Ref::share(call.keywords);
  state->headers = copy_of_pairs(options.headers);
  state->params = copy_of_pairs(options.params);
  std::optional<pool::Permit> permit = breaker->admit({});  // a closed breaker needs no time
  if (!permit) {
    return Step::delegate;
  }
  state->permit = std::move(*permit);
  *result = new_exchange(peer, std::move(request), std::move(target), timeouts->connect_s, timeouts->total_s);
  if (*result == nullptr) {
    return_permit(*state, pool::Outcome::neutral);
    return Step::raised;
  }
  Exchange& exchange = exchange_of(*result);
  exchange.http().deadlines.read_timeout = peer->defaults().read_timeout;
  exchange.body = Ref::share(options.data);
  exchange.call = std::move(state);
  return Step::await;
}

// For the methods that take the keywords of `request`.
Step begin_with_keywords(CallKind kind, PyObject* method, PyObject* path, NativeCall& call, PyObject** result) {
  PyObject* const keywords = call.arguments[kKeywords];
  const std::optional<RequestOptions> options = read_request_options(keywords);
  return options ? begin(call.self, {kind, call.arguments[0], method, path, keywords, *options}, result)
                 : Step::delegate;
}

template <CallKind Kind>
Step run_request(NativeCall& call, PyObject** result) {
  const auto [peer_id, method, path] = call.first<3>();
  return begin_with_keywords(Kind, method, path, call, result);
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
  const Step step = finish_call(exchange.get(), &result);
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
  const Step begun = run_request<CallKind::body>(call, &made);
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
  const auto [peer_id, path] = call.first<2>();
  return begin_with_keywords(CallKind::body, method, path, call, result);
}

Step run_get(NativeCall& call, PyObject** result) { return run_by_method(get_, call, result); }
Step run_post(NativeCall& call, PyObject** result) { return run_by_method(post_, call, result); }

Step run_post_once(NativeCall& call, PyObject** result) {
  const auto [peer_id, body, headers, path, reuse_idle] = call.first<5>();
  if (reuse_idle != nullptr && !PyBool_Check(reuse_idle)) {
    return Step::delegate;
  }
  const RequestCall post{.kind = CallKind::single_post,
                         .peer_id = peer_id,
                         .method = post_,
                         .path = path != nullptr ? path : no_path_,
                         .keywords = nullptr,
                         .options = {.data = body, .headers = headers},
                         .reuse_idle = reuse_idle == Py_True};
  const Step begun = begin(call.self, post, result);
  return begun == Step::await ? Step::returned : begun;
}

Step run_post_json(NativeCall& call, PyObject** result) {
  const auto [peer_id, payload] = call.first<2>();
  const RequestCall post{.kind = CallKind::json_post,
                         .peer_id = peer_id,
                         .method = post_,
                         .path = no_path_,
                         .keywords = nullptr,
                         .options = {.json = payload}};
  return begin(call.self, post, result);
}

constexpr NativeOperation kRequest{
    .name = "http_pool.request",
    .run = Guarded<run_request<CallKind::body>, Step::raised>::call,
    .parameters = {"peer_id", "method", "path"},
    .required = 3,
    .positional = 3,
    .takes_keywords = true,
};
constexpr NativeOperation kRequestFull{
    .name = "http_pool.request_full",
    .run = Guarded<run_request<CallKind::full>, Step::raised>::call,
    .parameters = {"peer_id", "method", "path"},
    .required = 3,
    .positional = 3,
    .takes_keywords = true,
};
constexpr NativeOperation kSubmit{
    .name = "http_pool.submit",
    .run = Guarded<run_submit, Step::raised>::call,
    .parameters = {"peer_id", "method", "path"},
    .required = 3,
    .positional = 3,
    .takes_keywords = true,
    .synchronous = true,
};
constexpr NativeOperation kGet{
    .name = "http_pool.get",
    .run = Guarded<run_get, Step::raised>::call,
    .parameters = {"peer_id", "path"},
    .required = 2,
    .positional = 2,
    .takes_keywords = true,
};
constexpr NativeOperation kPost{
    .name = "http_pool.post",
    .run = Guarded<run_post, Step::raised>::call,
    .parameters = {"peer_id", "path"},
    .required = 2,
    .positional = 2,
    .takes_keywords = true,
};
constexpr NativeOperation kPostOnce{
    .name = "http_pool.post_once",
    .run = Guarded<run_post_once, Step::raised>::call,
    .parameters = {"peer_id", "body", "headers", "path", "reuse_idle"},
    .required = 2,
    .positional = 3,
    .synchronous = true,
};
constexpr NativeOperation kPostJson{
    .name = "http_pool.post_json",
    .run = Guarded<run_post_json, Step::raised>::call,
    .parameters = {"peer_id", "payload"},
    .required = 2,
    .positional = 2,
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

/// Whether a retry, a redirect or an exception may follow from the status. The options decide that in Python.
bool status_needs_python(const PoolCall& call, int status) noexcept {
  return status >= 500 || (is_redirect(status) && call.allow_redirects) || (status >= 400 && call.raise_for_status);
}

PyObject* or_none(const Ref& object) noexcept { return object ? object.get() : Py_None; }

/// What the call returns. New reference; null, perhaps with an error set, when Python has to look at the response.
PyObject* result_of(PyObject* object) {
  Exchange& exchange = exchange_of(object);
  const PoolCall& call = *exchange.call;
  const net::HttpResponse& response = exchange.http().response;
  if (exchange.http().error || (response.sets_cookie && !exchange.peer().ignores_cookies)) {
    return nullptr;
  }
  if (call.kind == CallKind::single_post) {  // Python discards a body that has not arrived with the head
    return response.status >= 200 && response.status < 300 && exchange.http().done() ? Py_NewRef(Py_None) : nullptr;
  }
  if (call.kind == CallKind::json_post) {
    return response.status >= 200 && response.status < 300 ? value_of(response) : nullptr;
  }
  if (status_needs_python(call, response.status)) {
    return nullptr;
  }
  if (call.kind == CallKind::body) {
    return value_of(response);
  }
  const Ref body_type = Ref::steal(Py_BuildValue("z", call.body_type));
  return body_type ? PyObject_CallMethodObjArgs(call.manager.get(), full_response_, object, call.method.get(),
                                                or_none(call.headers), body_type.get(), nullptr)
                   : nullptr;
}

/// The body that was written from a call's `json`, or empty bytes. Null with a Python error set.
Ref sent_json(PyObject* exchange) {
  constexpr std::string_view kEndOfHead = "\r\n\r\n";
  std::string_view sent = exchange_of(exchange).http().request.bytes;
  sent.remove_prefix(sent.find(kEndOfHead) + kEndOfHead.size());
  return Ref::steal(PyBytes_FromStringAndSize(sent.data(), std::ssize(sent)));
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
    breaker_object(published_of(call).breaker)->breaker.settle(std::move(call.permit), outcome, {});
  }
}

Step finish_call(PyObject* exchange, PyObject** result) {
  PoolCall& call = *exchange_of(exchange).call;
  const Ref value = Ref::steal(result_of(exchange));
  if (!value) {
    // `request_full` runs Python code, which may have taken the body before a signal handler raised.
    return call.kind == CallKind::full && PyErr_Occurred() != nullptr ? Step::raised : leave_to_python();
  }
  return_permit(call, pool::Outcome::success);
  const Ref took = Ref::steal(PyFloat_FromDouble(exchange_of(exchange).elapsed().count() * 1e3));
  PyObject* metrics = published_of(call).metrics;
  const Ref recorded = took ? Ref::steal(PyObject_CallMethodOneArg(metrics, record_success_, took.get())) : Ref();
  if (!recorded) {
    return Step::raised;
  }
  *result = Py_NewRef(value.get());
  return Step::returned;
}

PyObject* continue_call(PyObject* exchange) {
  PoolCall& call = *exchange_of(exchange).call;
  const Ref admission = Ref::steal(new_admission(published_of(call).breaker, std::move(call.permit)));
  if (!admission) {
    return nullptr;
  }
  if (call.kind == CallKind::single_post) {
    return PyObject_CallMethodObjArgs(call.manager.get(), continue_post_, call.published.get(), call.path.get(),
                                      exchange_of(exchange).body.get(), or_none(call.headers), admission.get(),
                                      exchange, nullptr);
  }
  if (call.kind == CallKind::json_post) {
    const Ref body = sent_json(exchange);
    return body ? PyObject_CallMethodObjArgs(call.manager.get(), continue_json_post_, call.published.get(), body.get(),
                                             admission.get(), exchange, nullptr)
                : nullptr;
  }
  const Ref options = call.keywords ? std::move(call.keywords) : Ref::steal(PyDict_New());
  if (!options || PyDict_SetItemString(options.get(), "headers", or_none(call.headers)) < 0 ||
      PyDict_SetItemString(options.get(), "params", or_none(call.params)) < 0) {
    return nullptr;
  }
  const Ref json = sent_json(exchange);
  PyObject* const whole = call.kind == CallKind::full ? Py_True : Py_False;
  return json ? PyObject_CallMethodObjArgs(call.manager.get(), continue_, call.published.get(), call.method.get(),
                                           call.path.get(), options.get(), json.get(), whole, admission.get(), exchange,
                                           nullptr)
              : nullptr;
}

bool register_http_pool(PyObject* module) {
  intern_request_options();
  continue_ = PyUnicode_InternFromString("_continue");
  continue_post_ = PyUnicode_InternFromString("_continue_post");
  continue_json_post_ = PyUnicode_InternFromString("_continue_json_post");
  find_native_ = PyUnicode_InternFromString("_find_native");
  full_response_ = PyUnicode_InternFromString("_full_response");
  no_path_ = PyUnicode_InternFromString("");
  record_success_ = PyUnicode_InternFromString("record_success");
  max_retries_ = PyUnicode_InternFromString("max_retries");
  trace_api_ = PyUnicode_InternFromString("opentelemetry.trace");
  tracer_provider_ = PyUnicode_InternFromString("_TRACER_PROVIDER");
  get_ = PyUnicode_InternFromString("GET");
  post_ = PyUnicode_InternFromString("POST");
  add_operations<HttpPoolObject>({&kRequest, &kRequestFull, &kSubmit, &kGet, &kPost, &kPostOnce, &kPostJson});
  return add_type<HttpPoolObject>(
             module, {.name = "peercore._core.HttpPool", .create = new_object<HttpPoolObject>, .members = members}) &&
         PyModule_AddFunctions(module, functions) == 0;
}

}  // namespace peercore::bindings
