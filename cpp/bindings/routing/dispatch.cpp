// A job for one agent with a capability, if the first agent takes it: `MessageRouter.call` through an HttpPeerService,
// and an anycast to one of the service's peers.
//
// Nothing here judges a failure. A job that has to wait, or whose send fails or is cancelled, continues in a Python
// method that runs a `Search`. `NativeCall::state` holds the job's `Send`, and is None once Python has taken over.

#include "routing/dispatch.hpp"

#include <cmath>
#include <optional>
#include <utility>

#include "base/native_method.hpp"
#include "routing/await_then.hpp"
#include "routing/balancer.hpp"
#include "routing/by_name.hpp"
#include "routing/call_counts.hpp"
#include "routing/http_service.hpp"
#include "routing/router_object.hpp"
#include "routing/send.hpp"

namespace peercore::bindings {
namespace {

using routing::Balancer;

// Methods of the router, and an attribute of its peer service.
struct Names {
  PyObject *refresh, *end_succeeded, *watch_stream, *continue_call, *continue_anycast;
  PyObject* peers;
} names_{};

// ---- what both have in common

// Python sends to local agents and along routes. It also lets a job that was offered a slot go first.
bool can_begin_natively(const RouterObject& router) noexcept {
  return PyDict_GET_SIZE(router.agents) == 0 && (!router.uses_routes || PyDict_GET_SIZE(router.routes) == 0) &&
         router.calls != nullptr && !has_pending_offer(router.balancer);
}

// A Send, or as a bool whether to wait. Null with a Python error set.
Ref first_choice(PyObject* router, PyObject* capability, const Balancer::Request& request, PyObject* key) {
  PyObject* const balancer = as_router(router).balancer;
  const double now = router_time();
  const int is_current = PyErr_Occurred() == nullptr ? is_listing_current(balancer, capability, now) : -1;
  if (is_current < 0 || (is_current == 0 && !call_by_name(router, names_.refresh, capability))) {
    return {};
  }
  return choose_agent(balancer, capability, request, key, now);
}

// False with a Python error set.
bool end_succeeded(PyObject* router, PyObject* object) {
  SendObject& send = as_send(object);
  if (has_errors(as_router(router).balancer, send.capability, send.agent)) [[unlikely]] {
    return static_cast<bool>(call_by_name(router, names_.end_succeeded, object));
  }
  send.end(true);
  return true;
}

// `rest`: the coroutine that finishes the job, or null with a Python error set.
Step leave_to_python(NativeCall& call, Ref rest, PyObject** result) {
  Py_XSETREF(call.state, Py_NewRef(Py_None));
  *result = rest.release();
  return *result != nullptr ? Step::await : Step::raised;
}

// ---- call

// The arguments of `call`, with their defaults.
struct CallArguments {
  explicit CallArguments(const NativeCall& call) noexcept {
    const auto given_or = [&](std::size_t index, PyObject* fallback) {
      return call.arguments[index] != nullptr ? call.arguments[index] : fallback;
    };
    message = call.arguments[0];
    capability = call.arguments[1];
    key = given_or(2, Py_None);
    priority = given_or(3, Py_None);
    wait = given_or(4, Py_Ellipsis);
    options = {given_or(5, Py_None), given_or(6, Py_True), given_or(7, Py_Ellipsis), given_or(8, Py_None)};
  }

  PyObject *message, *capability, *key, *priority, *wait;
  JobOptions options{};
};

// Python converts all other arguments, or reports them. The pool checks the timeout and the headers.
bool are_plain(const NativeCall& call, const CallArguments& given) noexcept {
  const auto [path, read_response, timeout, headers] = given.options;
  return (PyDict_CheckExact(given.message) || PyBytes_CheckExact(given.message)) &&
         PyUnicode_CheckExact(given.capability) && (given.key == Py_None || PyUnicode_CheckExact(given.key)) &&
         (call.arguments[3] == nullptr || PyLong_CheckExact(given.priority)) &&
         (path == Py_None || (PyUnicode_CheckExact(path) && PyUnicode_IS_ASCII(path))) && PyBool_Check(read_response) &&
         (headers == Py_None || PyDict_CheckExact(headers) || PyList_CheckExact(headers));
}

// As Python's `Rule.outlasts_outage`. Nothing unless `wait` is valid and plain.
std::optional<bool> outlasts_outage(PyObject* wait) noexcept {
  if (wait == Py_Ellipsis || wait == Py_None) [[likely]] {
    return false;
  }
  const double seconds = PyFloat_CheckExact(wait) || PyLong_CheckExact(wait) ? PyFloat_AsDouble(wait) : -1.0;
  PyErr_Clear();  // an int may have overflowed
  return seconds >= 0.0 ? std::optional(seconds > 0.0 && std::isfinite(seconds)) : std::nullopt;
}

// The state is the tuple (choice, counts). `error` is that of the send, or None if there was no room.
Step continue_call(NativeCall& call, PyObject* error, PyObject** result) {
  const CallArguments given(call);
  const auto [path, read_response, timeout, headers] = given.options;
  PyObject* const choice = PyTuple_GET_ITEM(call.state, 0);
  PyObject* const counts = PyTuple_GET_ITEM(call.state, 1);
  return leave_to_python(
      call,
      call_by_name(call.self, names_.continue_call, counts, choice, error, given.message, given.capability, given.key,
                   given.priority, given.wait, path, read_response, timeout, headers),
      result);
}

Step resume_call(NativeCall& call, PyObject* value, PyObject** result) {
  if (call.state == Py_None) {
    return return_or_raise(Py_XNewRef(value), result);
  }
  if (value == nullptr) {
    return continue_call(call, take_exception().get(), result);
  }
  const CallArguments given(call);
  PyObject* const send = PyTuple_GET_ITEM(call.state, 0);
  PyObject* const counts = PyTuple_GET_ITEM(call.state, 1);
  const bool has_ended =
      given.options.read_response == Py_True
          ? as_call_counts(counts).end_replied() && end_succeeded(call.self, send)
          : static_cast<bool>(call_by_name(call.self, names_.watch_stream, value, send, counts, given.key));
  return return_or_raise(has_ended ? Py_NewRef(value) : nullptr, result);
}

Step run_call(NativeCall& call, PyObject** result) {
  const RouterObject& router = as_router(call.self);
  const CallArguments given(call);
  const Ref service = Ref::share(router.peer_service);
  const std::optional<bool> outlasts = outlasts_outage(given.wait);
  if (!outlasts || !are_plain(call, given) || !can_begin_natively(router) || !returns_replies(service.get())) {
    return Step::delegate;
  }
  const Balancer::Policy policy = given.key == Py_None ? router.call_policy : Balancer::Policy::least_busy;
  const Ref choice =
      first_choice(call.self, given.capability, {.policy = policy, .outlasts_outage = *outlasts}, given.key);
  const Ref counts = Ref::steal(choice ? PyObject_GetItem(router.calls, given.capability) : nullptr);
  call.state = counts ? PyTuple_Pack(2, choice.get(), counts.get()) : nullptr;
  if (call.state == nullptr) {
    return Step::raised;
  }
  ++as_call_counts(counts.get()).active;
  if (PyBool_Check(choice.get())) {
    return continue_call(call, Py_None, result);
  }
  const SendObject& send = as_send(choice.get());
  return await_then<resume_call>(post_job(service.get(), send.agent, send.endpoint, given.message, given.options), call,
                                 result);
}

constexpr NativeOperation kCall{
    .name = "message_router.call",
    .run = Guarded<run_call, Step::raised>::call,
    .parameters = {"message", "capability", "key", "priority", "wait", "path", "read_response", "timeout", "headers"},
    .required = 2,
    .positional = 1,
    .resume = Guarded<resume_call, Step::raised>::call,
};

// ---- anycast

// The state is the choice. `outcome` is False or the error of the send, or None if it has not begun.
Step continue_anycast(NativeCall& call, PyObject* outcome, PyObject** result) {
  const auto [message, capability] = call.first<2>();
  return leave_to_python(
      call, call_by_name(call.self, names_.continue_anycast, message, capability, call.state, outcome), result);
}

Step resume_anycast(NativeCall& call, PyObject* value, PyObject** result) {
  if (call.state == Py_None) {
    return return_or_raise(Py_XNewRef(value), result);
  }
  if (const int arrived = value != nullptr ? PyObject_IsTrue(value) : -1; arrived != 1) {
    return continue_anycast(call, (arrived < 0 ? take_exception() : Ref::share(Py_False)).get(), result);
  }
  PyObject* const agent = as_send(call.state).agent;
  return return_or_raise(end_succeeded(call.self, call.state) ? Py_BuildValue("([O][][])", agent) : nullptr, result);
}

Step run_anycast(NativeCall& call, PyObject** result) {
  const RouterObject& router = as_router(call.self);
  const auto [message, capability] = call.first<2>();
  const bool has_capability = PyUnicode_CheckExact(capability) && PyUnicode_GET_LENGTH(capability) != 0;
  if (!has_capability || router.peer_service == Py_None || !can_begin_natively(router)) {
    return Step::delegate;
  }
  const Ref peers = attribute_or_none(Ref::share(router.peer_service).get(), names_.peers);
  call.state =
      peers ? first_choice(call.self, capability, {.policy = router.anycast_policy}, Py_None).release() : nullptr;
  if (call.state == nullptr) {
    return Step::raised;
  }
  if (PyBool_Check(call.state) || !is_configured(peers.get(), as_send(call.state).agent)) {
    return continue_anycast(call, Py_None, result);
  }
  return await_then<resume_anycast>(send_through_service(router, as_send(call.state).agent, message, nullptr), call,
                                    result);
}

constexpr NativeOperation kAnycast{
    .name = "message_router.anycast",
    .run = Guarded<run_anycast, Step::raised>::call,
    .parameters = {"message", "capability"},
    .required = 2,
    .positional = 2,
    .resume = Guarded<resume_anycast, Step::raised>::call,
};

}  // namespace

void add_dispatch_operations() {
  const auto intern = PyUnicode_InternFromString;
  names_ = {.refresh = intern("_refresh"),
            .end_succeeded = intern("_end_succeeded"),
            .watch_stream = intern("_watch_stream"),
            .continue_call = intern("_continue_call"),
            .continue_anycast = intern("_continue_anycast"),
            .peers = intern("peers")};
  add_operations<RouterObject>({&kCall, &kAnycast});
}

}  // namespace peercore::bindings
