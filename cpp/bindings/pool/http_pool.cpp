// peercore._core.HttpPool: the fast path, for a request whose first attempt succeeds. Python does everything else.
#include <algorithm>
#include <cstddef>
#include <utility>

#include "base/errors.hpp"
#include "base/loop_future.hpp"
#include "base/native_method.hpp"
#include "base/override_guard.hpp"
#include "base/registration.hpp"
#include "peercore/wire/http/field.hpp"
#include "peercore/wire/http/target.hpp"
#include "pool/circuit_breaker.hpp"
#include "pool/http_exchange.hpp"
#include "pool/http_request.hpp"
#include "pool/published_peer.hpp"
#include "pool/request_options.hpp"
#include "pool/request_span.hpp"
#include "wire/json_writer.hpp"

namespace peercore::bindings {
namespace {

using CallKind = PoolCall::Kind;

PyObject *read_response_ = nullptr, *find_native_ = nullptr, *max_retries_ = nullptr, *get_ = nullptr, *post_ = nullptr,
         *no_path_ = nullptr;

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

// A str, or null with a Python error set.
Ref post_target_of(PyObject* base, PyObject* path) {
  Py_ssize_t base_size = 0, path_size = 0;
  const char* const base_text = PyUnicode_AsUTF8AndSize(base, &base_size);
  const char* const path_text = base_text != nullptr ? PyUnicode_AsUTF8AndSize(path, &path_size) : nullptr;
  if (path_text == nullptr) {
    return {};
  }
  const std::string target = wire::http::post_target({base_text, static_cast<std::size_t>(base_size)},
                                                     {path_text, static_cast<std::size_t>(path_size)});
  return Ref::steal(PyUnicode_FromStringAndSize(target.data(), std::ssize(target)));
}

// The content types are those of Python's `body_of`. False when Python has to convert or reject the arguments.
// `json` receives the body if it has to be encoded.
bool read_body(const RequestCall& call, RequestArguments& arguments, std::string& json) {
  PyObject* const data = call.options.data;
  if (call.options.json != nullptr) {
    // `json=` keeps aiohttp's bytes, because applications sign them.
    const JsonEncoding encoding = call.kind == CallKind::json_post ? JsonEncoding::utf8 : JsonEncoding::ascii;
    const bool is_written = data == nullptr && write_json(call.options.json, false, json, encoding);
    arguments.body = json;
    arguments.body_type = "application/json";
    return is_written;
  }
  if (data == nullptr) {
    return true;
  }
  if (PyBytes_CheckExact(data)) {
    arguments.body = {PyBytes_AS_STRING(data), static_cast<std::size_t>(PyBytes_GET_SIZE(data))};
    arguments.body_type = PoolCall::has_whole_target(call.kind) ? "application/json" : "application/octet-stream";
    return true;
  }
  arguments.body_type = "text/plain; charset=utf-8";
  return call.kind != CallKind::single_post && PyUnicode_CheckExact(data) && view_text(data, arguments.body);
}

// Python lets a span's context replace such a default header.
bool has_default_trace_field(const HttpPeer& peer) noexcept {
  return std::ranges::any_of(peer.defaults().headers, [](const auto& field) {
    return wire::http::equals_ignoring_case(field.first, "traceparent") ||
           wire::http::equals_ignoring_case(field.first, "tracestate");
  });
}

// Whether the peer's present state lets this call go out without Python. It may leave a Python error set.
bool can_skip_python(const PublishedPeer& published, const pool::CircuitBreaker* breaker, CallKind kind) {
  // A probe can change the breaker's state, which Python's path logs.
  const bool closed = breaker != nullptr && breaker->state() == pool::CircuitBreaker::State::closed;
  const HttpPeer& peer = **published.http;
  return closed && !(has_tracer_provider() && has_default_trace_field(peer)) &&
         (PoolCall::has_whole_target(kind) ||
          (!peer.has_cookies && !published.has_query && allows_an_attempt(published)));
}

// Python's path raises the same error again, and counts it in the metrics.
Step leave_to_python() {
  PyErr_Clear();
  return Step::delegate;
}

// What a call keeps of its own arguments. Throws std::bad_alloc.
std::unique_ptr<PoolCall> state_of(const RequestCall& call, const HttpPeer& peer) {
  const RequestOptions& options = call.options;
  auto state = std::make_unique<PoolCall>();
  state->kind = call.kind;
  state->read_response = options.read_response;
  state->raise_for_status =
      options.raise_for_status.value_or(peer.raise_for_status.value_or(call.kind == CallKind::body));
  state->allow_redirects = options.allow_redirects;
  state->method = Ref::share(call.method);
  state->path = Ref::share(call.path);
  state->keywords = Ref::share(call.keywords);
  state->headers = copy_of_pairs(options.headers);
  state->params = copy_of_pairs(options.params);
  return state;
}

// Applies the peer's `total_timeout` to an open response, by the rules of Python's `Call.long_lived`.
void limit_stream(Exchange& exchange, double total_s) {
  net::HttpDeadlines& deadlines = exchange.http().deadlines;
  if (exchange.call->kind == CallKind::json_post && !deadlines.read_timeout && total_s > 0.0) {
    deadlines.read_timeout = Seconds{total_s};
  }
  deadlines.head_suffices = deadlines.read_timeout.has_value();
  exchange.call->cut_after_s = deadlines.head_suffices ? 0.0 : total_s;
}

// Copying a small body behind the head is cheaper than sending two buffers.
void attach_json(Exchange& exchange, std::string json) {
  constexpr std::size_t kMaxCopiedBytes = 2048;
  net::HttpRequest& request = exchange.http().request;
  request.body = exchange.json = std::move(json);
  if (request.body.size() <= kMaxCopiedBytes) {
    request.bytes.append(std::exchange(request.body, {}));
  }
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
  const bool whole_target = PoolCall::has_whole_target(call.kind);
  const Ref path = whole_target ? post_target_of(published->base_target, call.path) : Ref::share(call.path);
  if (!path) {
    return Step::raised;
  }
  const RequestOptions& options = call.options;
  const std::shared_ptr<HttpPeer>& peer = *published->http;
  pool::CircuitBreaker* breaker = pristine_breaker_of(published->breaker);
  const std::optional<AttemptTimeouts> timeouts =
      read_timeouts(options, published->config, call.kind == CallKind::json_post);
  net::HttpRequest request;
  request.streaming = single_post || !options.read_response;  // the body of a webhook's response may never end
  request.decode = !single_post;
  request.reuse_idle = call.reuse_idle;
  RequestArguments arguments{.params = options.params,
                             .headers = options.headers,
                             .key_allows_resend = !whole_target,
                             .redirected = whole_target,
                             .add_peer_headers = true};
  std::string_view method;
  std::string json;
  if (!timeouts || !can_skip_python(*published, breaker, call.kind) || !view_text(call.method, method) ||
      !known_method(method, request.idempotent) || !read_body(call, arguments, json)) {
    return leave_to_python();
  }
  request.idempotent = request.idempotent || options.retry;
  std::string target;
  if (build_request(*peer, method, path.get(), arguments, request, target) != Built::ready) {
    return leave_to_python();
  }
  std::unique_ptr<PoolCall> state = state_of(call, *peer);
  state->body_type = arguments.body_type;
  state->manager = Ref::share(pool);
  state->published = std::move(found);
  std::optional<pool::Permit> permit = breaker->admit({});  // a closed breaker needs no time
  if (!permit) {
    return Step::delegate;
  }
  state->permit = std::move(*permit);
  Ref made =
      Ref::steal(new_exchange(peer, std::move(request), std::move(target), timeouts->connect_s, timeouts->total_s));
  if (!made) {
    abandon_call(*state);
    return Step::raised;
  }
  Exchange& exchange = exchange_of(made.get());
  exchange.call = std::move(state);
  exchange.body = Ref::share(options.data);
  exchange.http().deadlines.read_timeout = peer->defaults().read_timeout;
  if (!options.read_response && options.timeout == nullptr) {
    limit_stream(exchange, timeouts->total_s);
  }
  // Last, because it runs the application's code, and because Python would start a span of its own.
  if (has_tracer_provider() && !start_span(*exchange.call, exchange.http().request.bytes)) {
    return Step::raised;
  }
  if (options.json != nullptr) {
    attach_json(exchange, std::move(json));
  }
  *result = made.release();
  return Step::await;
}

// For the methods that take the keywords of `request`.
Step begin_with_keywords(CallKind kind, PyObject* method, PyObject* path, NativeCall& call, PyObject** result) {
  PyObject* const keywords = call.arguments[kKeywords];
  const std::optional<RequestOptions> options = read_request_options(keywords);
  if (!options || (!options->read_response && options->deadline_s > 0.0)) {
    return Step::delegate;
  }
  return begin(call.self, {kind, call.arguments[0], method, path, keywords, *options}, result);
}

bool has_read_response(const NativeCall& call) {
  return call.arguments[kKeywords] != nullptr && PyDict_Contains(call.arguments[kKeywords], read_response_) != 0;
}

template <CallKind Kind>
Step run_request(NativeCall& call, PyObject** result) {
  const auto [peer_id, method, path] = call.first<3>();
  if (Kind == CallKind::full && has_read_response(call)) {  // Python rejects it
    return leave_to_python();
  }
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
  // Its future waits for the whole response, so Python opens a stream.
  if (!guard_.pristine(Py_TYPE(call.self), as_pool(call.self)->dict) || has_read_response(call)) {
    return leave_to_python();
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
  const auto [peer_id, payload, path, given] = call.first<4>();
  PyObject* const keywords = given != Py_None ? given : nullptr;
  std::optional<RequestOptions> options =
      keywords == nullptr || PyDict_CheckExact(keywords) ? read_request_options(keywords) : std::nullopt;
  if (!options) {
    return Step::delegate;
  }
  (PyBytes_CheckExact(payload) ? options->data : options->json) = payload;
  return begin(call.self, {CallKind::json_post, peer_id, post_, path, keywords, *options}, result);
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
    .parameters = {"peer_id", "payload", "path", "options"},
    .required = 4,
    .positional = 4,
};

PyObject* bind(PyObject* /*module*/, PyObject* type) {
  return guard_.watch(type, {"request"}) ? Py_NewRef(Py_None) : nullptr;
}

PyObject* post_target(PyObject* /*module*/, PyObject* const* arguments, Py_ssize_t count) {
  const auto [base, path] = unpack<2>(arguments, count);
  return check_count("post_target", count, 2, 2) ? post_target_of(base, path).release() : nullptr;
}

PyMethodDef functions[] = {
    {"post_target", method(Guarded<post_target>::call), METH_FASTCALL,
     "post_target(base, path, /)\n--\n\nReturn the request target for a URL's path and query, with `path` appended."},
    {"_bind_http_pool", bind, METH_O, "_bind_http_pool(manager, /)\n--\n\nCalled once, with PooledConnectionManager."},
    {nullptr, nullptr, 0, nullptr}};

}  // namespace

bool register_http_pool(PyObject* module) {
  intern_request_options();
  intern_pool_call();
  find_native_ = PyUnicode_InternFromString("_find_native");
  no_path_ = PyUnicode_InternFromString("");
  read_response_ = PyUnicode_InternFromString("read_response");
  max_retries_ = PyUnicode_InternFromString("max_retries");
  get_ = PyUnicode_InternFromString("GET");
  post_ = PyUnicode_InternFromString("POST");
  add_operations<HttpPoolObject>({&kRequest, &kRequestFull, &kSubmit, &kGet, &kPost, &kPostOnce, &kPostJson});
  return add_type<HttpPoolObject>(
             module, {.name = "peercore._core.HttpPool", .create = new_object<HttpPoolObject>, .members = members}) &&
         PyModule_AddFunctions(module, functions) == 0;
}

}  // namespace peercore::bindings
