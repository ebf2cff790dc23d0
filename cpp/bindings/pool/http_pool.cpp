// peercore._core.HttpPool and the requests that are done natively from the call to the answer.
#include "pool/http_pool.hpp"

#include <structmember.h>

#include <algorithm>
#include <cctype>
#include <cmath>
#include <cstddef>

#include "base/errors.hpp"
#include "base/native_method.hpp"
#include "base/override_guard.hpp"
#include "base/registration.hpp"
#include "peercore/pool/retry_policy.hpp"
#include "pool/circuit_breaker.hpp"
#include "pool/http_exchange.hpp"
#include "pool/http_retry.hpp"
#include "pool/http_submission.hpp"
#include "wire/json_reader.hpp"

namespace peercore::bindings {
namespace {

PyTypeObject* type_ = nullptr;
PyObject *continue_ = nullptr, *record_success_ = nullptr, *connect_timeout_ = nullptr, *total_timeout_ = nullptr;
PyObject *get_ = nullptr, *post_ = nullptr;
PyObject *total_ = nullptr, *connect_ = nullptr, *sock_connect_ = nullptr, *sock_read_ = nullptr;

// Watches PooledConnectionManager.request, which `get` and `post` call through self.
OverrideGuard guard_;

HttpPoolObject* as_pool(PyObject* object) noexcept { return reinterpret_cast<HttpPoolObject*>(object); }

// ---- the type

PyObject* pool_new(PyTypeObject* type, PyObject* /*args*/, PyObject* /*kwargs*/) {
  Ref object = Ref::steal(type->tp_alloc(type, 0));
  if (!object) {
    return nullptr;
  }
  as_pool(object.get())->natives = PyDict_New();
#if PY_VERSION_HEX < 0x030C0000
  as_pool(object.get())->dict = PyDict_New();  // CPython 3.11 specialises method calls only on objects that have it
#endif
  return as_pool(object.get())->natives != nullptr ? object.release() : nullptr;
}

int pool_traverse(PyObject* object, visitproc visit, void* arg) {
  Py_VISIT(as_pool(object)->dict);
  Py_VISIT(as_pool(object)->natives);
  Py_VISIT(Py_TYPE(object));
  return 0;
}

int pool_clear(PyObject* object) {
  Py_CLEAR(as_pool(object)->dict);
  Py_CLEAR(as_pool(object)->natives);
  return 0;
}

void pool_dealloc(PyObject* object) {
  PyObject_GC_UnTrack(object);
  if (as_pool(object)->weak_references != nullptr) {
    PyObject_ClearWeakRefs(object);
  }
  static_cast<void>(pool_clear(object));
  PyTypeObject* type = Py_TYPE(object);
  type->tp_free(object);
  Py_DECREF(type);
}

PyMemberDef members[] = {
    {"__dictoffset__", T_PYSSIZET, offsetof(HttpPoolObject, dict), READONLY, nullptr},
    {"__weaklistoffset__", T_PYSSIZET, offsetof(HttpPoolObject, weak_references), READONLY, nullptr},
    {"_natives", T_OBJECT, offsetof(HttpPoolObject, natives), READONLY, "dict: peer id -> HttpPeer."},
    {nullptr, 0, 0, 0, nullptr}};

PyGetSetDef getters[] = {{"__dict__", PyObject_GenericGetDict, PyObject_GenericSetDict, nullptr, nullptr},
                         {nullptr, nullptr, nullptr, nullptr, nullptr}};

PyType_Slot slots[] = {{Py_tp_new, slot(pool_new)},
                       {Py_tp_dealloc, slot(pool_dealloc)},
                       {Py_tp_traverse, slot(pool_traverse)},
                       {Py_tp_clear, slot(pool_clear)},
                       {Py_tp_members, members},
                       {Py_tp_getset, getters},
                       {0, nullptr}};

PyType_Spec spec = {"peercore._core.HttpPool", sizeof(HttpPoolObject), 0,
                    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE | Py_TPFLAGS_HAVE_GC, slots};

// ---- one call

struct Call {
  PyObject* peer_id;
  PyObject* method;
  PyObject* path;
  PyObject* json;
  PyObject* headers;
  PyObject* params;
  PyObject* timeout;
};

/// Methods whose name may be sent as it stands, and whether they may be sent twice.
bool known_method(std::string_view name, bool& idempotent) {
  idempotent = pool::is_idempotent(name);
  return idempotent || name == "POST" || name == "PATCH";
}

// 0 and None are no bound. False for anything that is no number: Python code says what is wrong.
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

Ref options_of(const Call& call) {
  Ref options = Ref::steal(PyDict_New());
  for (const auto& [name, value] : {std::pair("json", call.json), std::pair("headers", call.headers),
                                    std::pair("params", call.params), std::pair("timeout", call.timeout)}) {
    if (options && value != nullptr && PyDict_SetItemString(options.get(), name, value) < 0) {
      return {};
    }
  }
  return options;
}

Step begin(PyObject* pool, const Call& call, PyObject** result) {
  HttpPeerObject* peer = find_peer(pool, call.peer_id);
  if (peer == nullptr) {
    return PyErr_Occurred() != nullptr ? Step::raised : Step::delegate;
  }
  pool::CircuitBreaker* breaker = plain_breaker_of(peer->breaker);
  const char* method = PyUnicode_Check(call.method) ? PyUnicode_AsUTF8(call.method) : nullptr;
  double connect_s = 0.0, total_s = 0.0;
  net::HttpRequest request;
  if (peer->has_cookies || breaker == nullptr || method == nullptr || !known_method(method, request.idempotent) ||
      !timeouts_of(call.timeout, peer->config, connect_s, total_s)) {
    PyErr_Clear();
    return Step::delegate;
  }
  RequestArguments arguments;
  arguments.params = call.params;
  arguments.headers = call.headers;
  arguments.json = call.json;
  std::string target;
  switch (build_request(**peer->peer, method, call.path, arguments, request, target)) {
    case Built::ready:
      break;
    case Built::unusual:
      return Step::delegate;
    case Built::failed:
      return Step::raised;
  }
  std::optional<pool::Permit> permit = breaker->admit(breaker->needs_time() ? SystemClock().monotonic() : Seconds{});
  if (!permit) {
    return Step::delegate;
  }
  auto state = std::make_unique<PoolCall>();
  state->permit = std::move(*permit);
  state->manager = Ref::share(pool);
  state->peer = Ref::share(reinterpret_cast<PyObject*>(peer));
  state->method = Ref::share(call.method);
  state->path = Ref::share(call.path);
  state->options = call.json == nullptr && call.headers == nullptr && call.params == nullptr && call.timeout == nullptr
                       ? Ref()
                       : options_of(call);
  *result = new_exchange(*peer->peer, std::move(request), std::move(target), connect_s, total_s);
  if (*result == nullptr) {
    settle(*state, pool::Outcome::neutral);
    return Step::raised;
  }
  Exchange& exchange = exchange_of(*result);
  exchange.call = std::move(state);
  exchange.step_directly = peer->step_directly;
  exchange.receive_spin = peer->receive_spin;
  return Step::await;
}

Step run_request(PyObject* const* arguments, PyObject** result) {
  return begin(arguments[0],
               {arguments[1], arguments[2], arguments[3], arguments[4], arguments[5], arguments[6], arguments[7]},
               result);
}

Step run_submit(PyObject* const* arguments, PyObject** result) {
  if (!guard_.pristine(Py_TYPE(arguments[0]), as_pool(arguments[0])->dict)) {
    return Step::delegate;
  }
  PyObject* made = nullptr;
  const Step begun = run_request(arguments, &made);
  const Ref exchange = Ref::steal(made);
  if (begun != Step::await) {
    return begun;
  }
  *result = submit(exchange.get());
  return *result != nullptr ? Step::returned : Step::raised;
}

Step run_by_method(PyObject* method, PyObject* const* arguments, PyObject** result) {
  if (!guard_.pristine(Py_TYPE(arguments[0]), as_pool(arguments[0])->dict)) {
    return Step::delegate;
  }
  return begin(arguments[0],
               {arguments[1], method, arguments[2], arguments[3], arguments[4], arguments[5], arguments[6]}, result);
}

Step run_get(PyObject* const* arguments, PyObject** result) { return run_by_method(get_, arguments, result); }
Step run_post(PyObject* const* arguments, PyObject** result) { return run_by_method(post_, arguments, result); }

constexpr NativeOperation kRequest{
    .name = "http_pool.request",
    .run = Guarded<run_request, Step::raised>::call,
    .self_type = http_pool_type,
    .parameters = {"peer_id", "method", "path", "json", "headers", "params", "timeout"},
    .required = 3,
    .positional = 3,
};
constexpr NativeOperation kSubmit{
    .name = "http_pool.submit",
    .run = Guarded<run_submit, Step::raised>::call,
    .self_type = http_pool_type,
    .parameters = {"peer_id", "method", "path", "json", "headers", "params", "timeout"},
    .required = 3,
    .positional = 3,
    .plain = true,
};
constexpr NativeOperation kGet{
    .name = "http_pool.get",
    .run = Guarded<run_get, Step::raised>::call,
    .self_type = http_pool_type,
    .parameters = {"peer_id", "path", "json", "headers", "params", "timeout"},
    .required = 2,
    .positional = 2,
};
constexpr NativeOperation kPost{
    .name = "http_pool.post",
    .run = Guarded<run_post, Step::raised>::call,
    .self_type = http_pool_type,
    .parameters = {"peer_id", "path", "json", "headers", "params", "timeout"},
    .required = 2,
    .positional = 2,
};

// ---- answers

bool contains_ignoring_case(std::string_view text, std::string_view part) {
  const auto same = [](char a, char b) {
    return std::tolower(static_cast<unsigned char>(a)) == std::tolower(static_cast<unsigned char>(b));
  };
  return std::search(text.begin(), text.end(), part.begin(), part.end(), same) != text.end();
}

/// What v1.2's `request` gives for a body in UTF-8. New reference; null, perhaps with an error set, when Python has to
/// look at it.
PyObject* value_of(const net::HttpAnswer& answer) {
  const std::string_view type = answer.content_type();
  const std::string_view body = answer.content();
  if (type == "application/json") {  // what nearly every agent says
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

PyObject* bind(PyObject* /*module*/, PyObject* type) {
  const Ref names = Ref::steal(Py_BuildValue("(s)", "request"));
  if (!names || !guard_.watch(reinterpret_cast<PyTypeObject*>(type), names.get())) {
    return nullptr;
  }
  Py_RETURN_NONE;
}

PyMethodDef functions[] = {
    {"_bind_http_pool", bind, METH_O, "_bind_http_pool(manager, /)\n--\n\nCalled once, with PooledConnectionManager."},
    {nullptr, nullptr, 0, nullptr}};

}  // namespace

PyTypeObject* http_pool_type() noexcept { return type_; }

HttpPeerObject* find_peer(PyObject* pool, PyObject* peer_id) {
  PyObject* found = PyDict_GetItemWithError(as_pool(pool)->natives, peer_id);
  return found != nullptr && Py_TYPE(found) == http_peer_type() ? as_peer(found) : nullptr;
}

Step finish_call(Exchange& exchange, PyObject** result) {
  const net::HttpExchange& http = exchange.http();
  const int status = http.answer.status;
  PoolCall& call = *exchange.call;
  const HttpPeerObject* peer = as_peer(call.peer.get());
  if (http.error || status >= 500 || is_redirect(status) || (status >= 400 && peer->raise_for_status) ||
      (http.answer.sets_cookie && !peer->ignores_cookies)) {
    return Step::delegate;
  }
  const Ref value = Ref::steal(value_of(http.answer));
  if (!value) {
    PyErr_Clear();  // raised again, and accounted for, in Python
    return Step::delegate;
  }
  settle(call, pool::Outcome::success);
  const Ref took = Ref::steal(PyFloat_FromDouble(exchange.elapsed().count() * 1e3));
  const Ref recorded = took ? Ref::steal(PyObject_CallMethodOneArg(peer->metrics, record_success_, took.get())) : Ref();
  if (!recorded) {
    return Step::raised;
  }
  *result = Py_NewRef(value.get());
  return Step::returned;
}

PyObject* continue_call(PyObject* exchange) {
  PoolCall& call = *exchange_of(exchange).call;
  const Ref options = call.options ? Ref::share(call.options.get()) : Ref::steal(PyDict_New());
  const HttpPeerObject* peer = as_peer(call.peer.get());
  const Ref admission = Ref::steal(new_admission(peer->breaker, std::move(call.permit)));
  return options && admission
             ? PyObject_CallMethodObjArgs(call.manager.get(), continue_, peer->owner, call.method.get(),
                                          call.path.get(), options.get(), admission.get(), exchange, nullptr)
             : nullptr;
}

bool register_http_pool(PyObject* module) {
  continue_ = PyUnicode_InternFromString("_continue");
  record_success_ = PyUnicode_InternFromString("record_success");
  connect_timeout_ = PyUnicode_InternFromString("connect_timeout");
  total_timeout_ = PyUnicode_InternFromString("total_timeout");
  total_ = PyUnicode_InternFromString("total");
  connect_ = PyUnicode_InternFromString("connect");
  sock_connect_ = PyUnicode_InternFromString("sock_connect");
  sock_read_ = PyUnicode_InternFromString("sock_read");
  get_ = PyUnicode_InternFromString("GET");
  post_ = PyUnicode_InternFromString("POST");
  add_operation(kRequest);
  add_operation(kSubmit);
  add_operation(kGet);
  add_operation(kPost);
  return add_type(module, spec, type_) && PyModule_AddFunctions(module, functions) == 0;
}

}  // namespace peercore::bindings
