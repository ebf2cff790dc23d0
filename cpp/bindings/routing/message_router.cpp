// peercore._core.MessageRouter. The duplicate check around a message and the send to one peer are only here. The
// recipients are chosen in peercore.routing.router, apart from the usual cases in multicast.cpp and dispatch.cpp.

#include <array>
#include <cstddef>
#include <cstdint>
#include <new>

#include "base/errors.hpp"
#include "base/native_method.hpp"
#include "base/registration.hpp"
#include "peercore/crypto/random.hpp"
#include "queue/queue_messages.hpp"
#include "routing/await_then.hpp"
#include "routing/balancer.hpp"
#include "routing/by_name.hpp"
#include "routing/call_counts.hpp"
#include "routing/dispatch.hpp"
#include "routing/http_service.hpp"
#include "routing/multicast.hpp"
#include "routing/router_object.hpp"
#include "routing/routing_result.hpp"

namespace peercore::bindings {
namespace {

// Members of RoutingStrategy.
PyObject* direct_ = nullptr;
PyObject* multicast_ = nullptr;
PyObject* anycast_ = nullptr;
PyObject* as_strategy_ = nullptr;  // any value -> a member or None

struct Names {
  PyObject *get, *msg_id, *nonce, *msg_type, *message, *unknown, *send_message, *deliver, *anycast;
  PyObject* address_keyword;  // the tuple ("registry_address",)
} names_{};

// `message.get(name, fallback)`. Null with a Python error set.
Ref field_of(PyObject* message, PyObject* name, PyObject* fallback) {
  if (!PyDict_CheckExact(message)) [[unlikely]] {
    return call_by_name(message, names_.get, name, fallback);
  }
  PyObject* const found = PyDict_GetItemWithError(message, name);
  return Ref::share(found != nullptr || PyErr_Occurred() != nullptr ? found : fallback);
}

Step return_value(NativeCall& /*call*/, PyObject* value, PyObject** result) {
  return return_or_raise(Py_XNewRef(value), result);
}

// ---- one send

// The handler of a local agent. Null for any other id, and with a Python error set for an unhashable one.
Ref handler_of(const RouterObject& router, PyObject* id) {
  return Ref::share(PyDict_GET_SIZE(router.agents) != 0 ? PyDict_GetItemWithError(router.agents, id) : nullptr);
}

// Calls the agent's handler or the peer service. Returns what that returns, or null with a Python error set.
// `address`: null, or a keyword argument for the peer service.
Ref start_send(const RouterObject& router, PyObject* message, PyObject* next_hop, PyObject* address, SendState& send) {
  if (const Ref handler = handler_of(router, send.peer)) {
    send.to_agent = true;
    return Ref::steal(PyObject_CallOneArg(handler.get(), message));
  }
  return PyErr_Occurred() == nullptr ? send_through_service(router, next_hop, message, address) : Ref();
}

// Returns True, False, or the exception that the send raised; null if that goes on to the caller. `value`: the send's
// result, or null with its exception set.
Ref finish_send(const RouterObject& router, const SendState& send, PyObject* value) {
  const int arrived = value == nullptr ? -1 : send.to_agent ? 1 : PyObject_IsTrue(value);
  if (send.is_counted) {
    end_counted_send(router.balancer, send.peer, arrived == 1);
  }
  if (arrived < 0 && (send.raises || PyErr_ExceptionMatches(PyExc_Exception) == 0)) {
    return {};
  }
  return arrived < 0 ? take_exception() : Ref::share(arrived == 1 ? Py_True : Py_False);
}

// A send counts as running from its first suspension. No other task can choose a peer before that.
void count_as_running(NativeCall& call) noexcept {
  if (SendState& send = as_result(call.state)->send; send.peer != Py_None) {
    send.is_counted = begin_direct_send(as_router(call.self).balancer, send.peer);
  }
}

Step resume_send(NativeCall& call, PyObject* value, PyObject** result) {
  const Ref outcome = finish_send(as_router(call.self), as_result(call.state)->send, value);
  return return_value(call, outcome.get(), result);
}

Step run_send(NativeCall& call, PyObject** result) {
  const auto [peer, message, next_hop, on_wait, address] = call.first<5>();
  call.state = new_result(Ref::share(Py_None), peer).release();
  if (call.state == nullptr) {
    return Step::raised;
  }
  SendState& send = as_result(call.state)->send;
  send.raises = as_router(call.self).raise_errors;
  return await_then<resume_send>(start_send(as_router(call.self), message, next_hop, address, send), call, result);
}

void send_suspended(NativeCall& call) {
  const auto [peer, message, next_hop, on_wait] = call.first<4>();
  count_as_running(call);
  if (on_wait != Py_None && !Ref::steal(PyObject_CallNoArgs(on_wait))) {
    PyErr_WriteUnraisable(on_wait);
  }
}

constexpr NativeOperation kSend{
    .name = "message_router.send",
    .run = Guarded<run_send, Step::raised>::call,
    .parameters = {"peer", "message", "next_hop", "on_wait", "address"},
    .required = 4,
    .positional = 5,
    .resume = Guarded<resume_send, Step::raised>::call,
    .suspended = send_suspended,
};

// ---- route_message

// The first truthy one of `msg_id` and `nonce`, or a new id. Null with a Python error set.
Ref id_of(PyObject* message) {
  for (PyObject* name : {names_.msg_id, names_.nonce}) {
    Ref id = field_of(message, name, Py_None);
    if (const int truthy = id ? PyObject_IsTrue(id.get()) : -1; truthy != 0) {
      return truthy == 1 ? std::move(id) : Ref();
    }
  }
  return Ref::steal(PyUnicode_FromString(("msg_" + new_message_id()).c_str()));
}

// The member of RoutingStrategy that an argument stands for, or None. Null with a Python error set.
Ref strategy_of(PyObject* given) {
  if (given == nullptr || Py_TYPE(given) == Py_TYPE(direct_)) [[likely]] {
    return Ref::share(given != nullptr ? given : direct_);
  }
  return Ref::steal(PyObject_CallOneArg(as_strategy_, given));
}

// Whether a message goes straight to `target`, so that there are no recipients to choose.
bool goes_straight_to_target(const RouterObject& router, PyObject* strategy, PyObject* target) {
  if (strategy != direct_ || target == nullptr || !PyUnicode_CheckExact(target) || PyUnicode_GET_LENGTH(target) == 0) {
    return false;
  }
  const auto lists_target = [target](PyObject* table) {
    return PyDict_GET_SIZE(table) != 0 && PyDict_Contains(table, target) != 0;
  };
  return !(router.uses_routes && lists_target(router.routes)) && !lists_target(router.registry_peers) &&
         (router.peer_service != Py_None || lists_target(router.agents));
}

// Chooses the recipients and starts to send. Returns what `_deliver` does, or null with a Python error set.
Ref start_delivery(NativeCall& call, PyObject* strategy) {
  const RouterObject& router = as_router(call.self);
  const auto [message, given_strategy, target, capability] = call.first<4>();
  const bool has_capability =
      capability != nullptr && PyUnicode_CheckExact(capability) && PyUnicode_GET_LENGTH(capability) != 0;
  if (has_capability && strategy == anycast_ && (target == nullptr || target == Py_None)) {
    return call_by_name(call.self, names_.anycast, message, capability);
  }
  if (has_capability && strategy == multicast_ && router.peer_service != Py_None &&
      PyDict_GET_SIZE(router.agents) == 0) {
    const Ref service = Ref::share(router.peer_service);
    return begin_multicast({call.self, service.get(), message, capability}, router.multicast_self);
  }
  return call_by_name(call.self, names_.deliver, message, strategy, target != nullptr ? target : Py_None,
                      capability != nullptr ? capability : Py_None);
}

// Gives a result v1.2's id, which is never the nonce or a new id. False with a Python error set.
bool report_v1_2_id(PyObject* pending, PyObject* message) {
  Ref id = field_of(message, names_.msg_id, names_.unknown);
  if (!id) {
    return false;
  }
  Py_XSETREF(as_result(pending)->values[field_message_id], id.release());
  return true;
}

// Ends a call that sends nothing. `reason`: a str, or null with a Python error set.
Step refuse(NativeCall& call, const Ref& reason, PyObject** result) {
  const Ref outcome = Ref::steal(reason ? Py_BuildValue("([][][O])", reason.get()) : nullptr);
  return return_value(call, outcome && complete_result(call.state, outcome.get()) ? call.state : nullptr, result);
}

// `value`: what the send or `_deliver` has returned, or null with its exception set.
Step resume_route(NativeCall& call, PyObject* value, PyObject** result) {
  const RouterObject& router = as_router(call.self);
  PyObject* const pending = call.state;
  const Ref id = Ref::share(as_result(pending)->values[field_message_id]);
  Ref outcome = Ref::share(value);
  if (const SendState& send = as_result(pending)->send; send.peer != Py_None) {
    outcome = finish_send(router, send, value);
    if (outcome && outcome.get() != Py_True) {
      outcome = Ref::steal(PyObject_CallMethod(call.self, "_failed", "OO", send.peer, outcome.get()));
    }
  }
  const bool completed = outcome && complete_result(pending, outcome.get()) &&
                         (!router.reports_v1_2_id || report_v1_2_id(pending, call.arguments[0]));
  router.state->end_message(id.get(), completed && as_result(pending)->values[field_success] == Py_True);
  return return_value(call, completed ? pending : nullptr, result);
}

Step run_route(NativeCall& call, PyObject** result) {
  const RouterObject& router = as_router(call.self);
  const auto [message, given_strategy, target] = call.first<3>();
  const Ref id = id_of(message);
  const Ref strategy = id ? strategy_of(given_strategy) : Ref();
  if (!strategy) {
    return Step::raised;
  }
  const bool direct = goes_straight_to_target(router, strategy.get(), target);
  call.state = new_result(Ref::share(id.get()), direct ? target : Py_None).release();
  PyObject* const pending = call.state;
  switch (pending != nullptr ? router.state->begin_message(id.get()) : RouterState::Begin::raised) {
    case RouterState::Begin::raised:
      return Step::raised;
    case RouterState::Begin::duplicate:
      return refuse(call, Ref::steal(PyUnicode_FromString("Duplicate message")), result);
    case RouterState::Begin::begun:
      break;
  }
  if (direct) [[likely]] {
    as_result(pending)->send.raises = router.raise_errors;
    return await_then<resume_route>(start_send(router, message, target, nullptr, as_result(pending)->send), call,
                                    result);
  }
  if (strategy.get() == Py_None) {
    router.state->end_message(id.get(), false);
    const Ref name = Ref::steal(PyObject_Format(given_strategy, nullptr));
    return refuse(call, Ref::steal(name ? PyUnicode_FromFormat("Unknown routing strategy: %U", name.get()) : nullptr),
                  result);
  }
  return await_then<resume_route>(start_delivery(call, strategy.get()), call, result);
}

constexpr NativeOperation kRoute{
    .name = "message_router.route_message",
    .run = Guarded<run_route, Step::raised>::call,
    .parameters = {"message", "strategy", "target", "capability"},
    .required = 1,
    .positional = 4,
    .resume = Guarded<resume_route, Step::raised>::call,
    .suspended = count_as_running,
};

// ---- request

// Timeouts and unknown agents are left to the Python method.
Step run_request(NativeCall& call, PyObject** result) {
  const auto [agent_id, message, timeout] = call.first<3>();
  const bool has_timeout = timeout != nullptr && timeout != Py_None;
  const Ref handler = has_timeout ? Ref() : handler_of(as_router(call.self), agent_id);
  if (!handler) {
    return PyErr_Occurred() != nullptr ? Step::raised : Step::delegate;
  }
  return await_then<return_value>(Ref::steal(PyObject_CallOneArg(handler.get(), message)), call, result);
}

constexpr NativeOperation kRequest{
    .name = "message_router.request",
    .run = Guarded<run_request, Step::raised>::call,
    .parameters = {"agent_id", "message", "timeout"},
    .required = 2,
    .positional = 3,
};

// ---- the type

PyObject* configure(PyObject* object, PyObject* args) {
  int v1_2 = 0, raise_errors = 0, keep_failed = 0, multicast_self = 0, uses_routes = 0;
  int call_policy = 0, anycast_policy = 0;
  double keep_for = 0.0;
  Py_ssize_t max_ids = 0;
  if (PyArg_ParseTuple(args, "ppdnpppii:_configure", &v1_2, &raise_errors, &keep_for, &max_ids, &keep_failed,
                       &multicast_self, &uses_routes, &call_policy, &anycast_policy) == 0) {
    return nullptr;
  }
  as_router(object).reports_v1_2_id = v1_2 != 0;
  as_router(object).raise_errors = raise_errors != 0;
  as_router(object).multicast_self = multicast_self != 0;
  as_router(object).uses_routes = uses_routes != 0;
  as_router(object).call_policy = static_cast<routing::Balancer::Policy>(call_policy);
  as_router(object).anycast_policy = static_cast<routing::Balancer::Policy>(anycast_policy);
  as_router(object).state->configure({Seconds{keep_for}, static_cast<std::size_t>(max_ids), keep_failed != 0});
  Py_RETURN_NONE;
}

PyObject* sent_ages(PyObject* object, PyObject* /*unused*/) { return as_router(object).state->sent_ages(); }

PyObject* sent_count(PyObject* object, PyObject* /*unused*/) {
  return PyLong_FromSize_t(as_router(object).state->sent_count());
}

PyObject* bind(PyObject* /*type*/, PyObject* args) {
  PyObject *direct = nullptr, *multicast = nullptr, *anycast = nullptr, *as_strategy = nullptr;
  if (PyArg_ParseTuple(args, "OOOO:_bind", &direct, &multicast, &anycast, &as_strategy) == 0) {
    return nullptr;
  }
  direct_ = Py_NewRef(direct);
  multicast_ = Py_NewRef(multicast);
  anycast_ = Py_NewRef(anycast);
  as_strategy_ = Py_NewRef(as_strategy);
  Py_RETURN_NONE;
}

PyMethodDef methods[] = {
    {"_configure", configure, METH_VARARGS, "Store the options that the native methods need."},
    {"_sent_ages", Guarded<sent_ages>::call, METH_NOARGS, "Return a dict: id -> seconds since the message was begun."},
    {"_sent_count", sent_count, METH_NOARGS, "Return the number of known ids."},
    {"_bind", bind, METH_VARARGS | METH_CLASS, "Called once, with DIRECT, MULTICAST, ANYCAST and `as_strategy`."}};

PyMemberDef members[] = {
    {"_peer_service", T_OBJECT_EX, offsetof(RouterObject, peer_service), 0, "The peer service, or None."},
    {"_agents", T_OBJECT_EX, offsetof(RouterObject, agents), READONLY, "dict: agent id -> handler."},
    {"_balancer", T_OBJECT_EX, offsetof(RouterObject, balancer), READONLY, "Balancer: counts the running sends."},
    {"_calls", T_OBJECT_EX, offsetof(RouterObject, calls), 0, "CallTable: the counts of `call` by capability."},
    {"_routing_table", T_OBJECT_EX, offsetof(RouterObject, routes), READONLY, "dict: destination -> route."},
    {"_registry_peers", T_OBJECT_EX, offsetof(RouterObject, registry_peers), READONLY,
     "dict: peer id -> the address that the router copied from the registry to its node."}};

}  // namespace

bool RouterObject::init() {
  const Result<crypto::HashKey> key = crypto::random_hash_key();
  if (!key) {
    raise(key.error());
    return false;
  }
  state = new RouterState(key.value());
  peer_service = Py_NewRef(Py_None);
  agents = PyDict_New();
  routes = PyDict_New();
  registry_peers = PyDict_New();
  balancer = new_balancer();
  return agents != nullptr && routes != nullptr && registry_peers != nullptr && balancer != nullptr;
}

Ref send_through_service(const RouterObject& router, PyObject* next_hop, PyObject* message, PyObject* address) {
  const Ref service = Ref::share(router.peer_service);
  const Ref type = field_of(message, names_.msg_type, names_.message);
  if (!type) {
    return {};
  }
  const std::array arguments{service.get(), next_hop, type.get(), message, address};
  PyObject* const keywords = address != nullptr ? names_.address_keyword : nullptr;
  return Ref::steal(PyObject_VectorcallMethod(names_.send_message, arguments.data(), arguments.size() - 1, keywords));
}

bool register_message_router(PyObject* module) {
  const auto intern = PyUnicode_InternFromString;
  names_ = {.get = intern("get"),
            .msg_id = intern("msg_id"),
            .nonce = intern("nonce"),
            .msg_type = intern("msg_type"),
            .message = intern("message"),
            .unknown = intern("unknown"),
            .send_message = intern("send_message"),
            .deliver = intern("_deliver"),
            .anycast = intern("_anycast"),
            .address_keyword = Py_BuildValue("(N)", intern("registry_address"))};
  init_multicast();
  add_operations<RouterObject>({&kRoute, &kSend, &kRequest});
  add_dispatch_operations();
  return add_type<RouterObject>(module, {.name = "peercore._core.MessageRouter",
                                         .create = Guarded<new_object<RouterObject>>::call,
                                         .methods = methods,
                                         .members = members}) &&
         init_routing_result(module) && register_call_counts(module) && register_http_service(module);
}

}  // namespace peercore::bindings
