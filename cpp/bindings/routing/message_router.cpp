// The hot path of a router: to one peer or to all, from the call to the peer service and from its answer to the result.
#include "routing/message_router.hpp"

#include "base/coroutine.hpp"
#include "base/dict_items.hpp"
#include "base/errors.hpp"
#include "base/native_method.hpp"
#include "routing/routing_result.hpp"

namespace peercore::bindings {
namespace {

PyObject *direct_ = nullptr, *broadcast_ = nullptr, *multicast_ = nullptr;  // members of RoutingStrategy
PyObject *send_to_each_ = nullptr, *audience_ = nullptr;
PyObject *msg_id_ = nullptr, *nonce_ = nullptr;
PyObject *duplicate_ = nullptr, *all_failed_ = nullptr, *send_failed_ = nullptr;

PyObject* list_of(std::initializer_list<PyObject*> items) {
  PyObject* list = PyList_New(static_cast<Py_ssize_t>(items.size()));
  Py_ssize_t at = 0;
  for (PyObject* item : items) {
    if (list != nullptr) {
      PyList_SET_ITEM(list, at++, Py_NewRef(item));
    }
  }
  return list;
}

// ---- the message

// Whether `value` is truthy; a str, which ids are, is so at a glance.
bool is_truthy(PyObject* value) {
  if (PyUnicode_CheckExact(value)) [[likely]] {
    return PyUnicode_GET_LENGTH(value) != 0;
  }
  return PyObject_IsTrue(value) == 1;
}

// The first truthy of `msg_id` and `nonce`, or a new id. Null with a Python error set.
Ref id_of(PyObject* message) {
#pragma GCC unroll 2
  for (PyObject* name : {msg_id_, nonce_}) {
    Ref id = Ref::share(item_named(message, name));
    if (id && is_truthy(id.get())) [[likely]] {
      return id;
    }
    if (PyErr_Occurred() != nullptr) {
      return {};
    }
  }
  return Ref::steal(new_routed_id());
}

// ---- the outcome

// Gives a new empty list room for `count` items; null for none, or without memory. PyList_New would clear that room
// with calloc, which passes by malloc's quickest cache.
PyObject** reserve_items(PyObject* list, Py_ssize_t count) noexcept {
#ifdef Py_GIL_DISABLED
  count = 0;  // its lists have something before their items
#endif
  auto& self = *reinterpret_cast<PyListObject*>(list);
  self.ob_item = count != 0 ? PyMem_New(PyObject*, static_cast<std::size_t>(count)) : nullptr;
  self.allocated = self.ob_item != nullptr ? count : 0;
  return self.ob_item;
}

// The peers of a broadcast that all of them got: its answer has nothing but True. Null, with no error set, for another.
Ref all_reached(PyObject* answers) {
  Ref peers = Ref::steal(PyList_New(0));  // first: it may run the garbage collector, and that anybody's code
  PyObject** const first = peers ? reserve_items(peers.get(), PyDict_GET_SIZE(answers)) : nullptr;
  if (first == nullptr) [[unlikely]] {
    PyErr_Clear();
    return {};
  }
  PyObject** next = first;
  const bool all = all_items(answers, [&next, yes = Py_True](PyObject* peer, PyObject* arrived) {
    if (arrived != yes) [[unlikely]] {
      return false;
    }
    *next++ = Py_NewRef(peer);
    return true;
  });
  Py_SET_SIZE(peers.get(), next - first);
  return all ? std::move(peers) : Ref();
}

// Sorts the peers of a message into those who got it and the others.
struct Sorted {
  Ref reached = Ref::steal(PyList_New(0));
  Ref failed = Ref::steal(PyList_New(0));
  Ref errors = Ref::steal(PyList_New(0));

  [[nodiscard]] bool ok() const noexcept { return reached && failed && errors; }

  // `reason`: None if it arrived, an empty text if nobody knows more. False with a Python error set.
  [[nodiscard]] bool add(PyObject* peer, PyObject* reason) const {
    if (reason == Py_None) {
      return PyList_Append(reached.get(), peer) == 0;
    }
    const char* form = is_truthy(reason) ? "Failed to send to %S: %S" : "Failed to send to %S";
    const Ref text = Ref::steal(PyUnicode_FromFormat(form, peer, reason));
    return text && PyList_Append(failed.get(), peer) == 0 && PyList_Append(errors.get(), text.get()) == 0;
  }
};

// Whether an item of somebody's mapping is a pair: it may be anything. Sets a Python error if not.
bool is_pair(PyObject* item) {
  const bool pair = PyTuple_Check(item) && PyTuple_GET_SIZE(item) == 2;
  if (!pair) {
    PyErr_SetString(PyExc_TypeError, "broadcast_message has to return a mapping of peer to bool");
  }
  return pair;
}

// Sorts a broadcast's peers, in the order of its answer. False with a Python error set.
bool sort_answers(PyObject* answers, const Sorted& sorted) {
  const Ref items = Ref::steal(PyMapping_Items(answers));
  const Ref no_reason = Ref::steal(PyUnicode_New(0, 0));
  for (Py_ssize_t i = 0; items && no_reason && i < PyList_GET_SIZE(items.get()); ++i) {
    PyObject* item = PyList_GET_ITEM(items.get(), i);
    const int arrived = is_pair(item) ? PyObject_IsTrue(PyTuple_GET_ITEM(item, 1)) : -1;
    if (arrived < 0 || !sorted.add(PyTuple_GET_ITEM(item, 0), arrived == 1 ? Py_None : no_reason.get())) {
      return false;
    }
  }
  return items && no_reason &&
         (PyList_GET_SIZE(sorted.reached.get()) != 0 || PyList_Insert(sorted.errors.get(), 0, all_failed_) == 0);
}

// 1 if anybody was reached, otherwise 0; -1 with a Python error set.
int take_sorted(RoutingResultObject& result, Sorted sorted, Ref& errors) {
  const bool any = PyList_GET_SIZE(sorted.reached.get()) != 0;
  Py_XSETREF(result.values[field_recipients], sorted.reached.release());
  Py_XSETREF(result.values[field_failed_recipients], sorted.failed.release());
  errors = std::move(sorted.errors);
  return any ? 1 : 0;
}

// The answer of a broadcast. As `take_sorted`.
[[gnu::noinline]] int take_answers(RoutingResultObject& result, PyObject* answers, Ref& errors) {
  if (Ref all = PyDict_CheckExact(answers) ? all_reached(answers) : Ref()) [[likely]] {
    result.values[field_recipients] = all.release();
    return 1;
  }
  Sorted sorted;
  return sorted.ok() && sort_answers(answers, sorted) ? take_sorted(result, std::move(sorted), errors) : -1;
}

// What became of each send of a multicast. As `take_sorted`.
[[gnu::noinline]] int take_reasons(RoutingResultObject& result, PyObject* reasons, PyObject* capability, Ref& errors) {
  PyObject* peers = result.values[field_recipients];
  const Py_ssize_t count = PyList_GET_SIZE(peers);
  Py_ssize_t arrived = 0;
  while (arrived < count && PyList_GET_ITEM(reasons, arrived) == Py_None) {
    ++arrived;
  }
  if (arrived == count && count != 0) [[likely]] {
    return 1;
  }
  Sorted sorted;
  if (!sorted.ok()) {
    return -1;
  }
  for (Py_ssize_t i = 0; i < count; ++i) {
    if (!sorted.add(PyList_GET_ITEM(peers, i), PyList_GET_ITEM(reasons, i))) {
      return -1;
    }
  }
  if (count == 0) {
    const Ref nobody = Ref::steal(PyUnicode_FromFormat("No agents found with capability: %S", capability));
    if (!nobody || PyList_Append(sorted.errors.get(), nobody.get()) < 0) {
      return -1;
    }
  }
  return take_sorted(result, std::move(sorted), errors);
}

// What the awaited `value` says. As `take_sorted`.
int take_value(PyObject* const* arguments, RoutingResultObject& outcome, PyObject* value, Ref& errors) {
  if (outcome.recipients == Recipients::peer) [[likely]] {
    return value == Py_True ? 1 : PyObject_IsTrue(value);
  }
  if (outcome.recipients == Recipients::agent) {
    return 1;
  }
  return outcome.recipients == Recipients::several ? take_reasons(outcome, value, arguments[4], errors)
                                                   : take_answers(outcome, value, errors);
}

// Notes how the message has ended, and gives the result.
Step conclude(PyObject* const* arguments, bool arrived, Ref reasons, PyObject** result) {
  RouterState& state = *as_router(arguments[0])->state;
  const RoutingResultObject& outcome = *as_result(kept(arguments));
  end_message(state, outcome.values[field_message_id], arrived);
  if (outcome.recipients == Recipients::peer || (outcome.recipients == Recipients::agent && !arrived)) {
    note_outcome(state, outcome.peer, arrived, outcome.suspended_at);
  }
  *result = take_kept(arguments).release();
  settle_result(*result, arrived, reasons.release());
  return Step::returned;
}

[[gnu::noinline]] Step finish_any(PyObject* const* arguments, PyObject* value, PyObject** result) {
  RouterState& state = *as_router(arguments[0])->state;
  RoutingResultObject& outcome = *as_result(kept(arguments));
  const Recipients recipients = outcome.recipients;
  Ref reasons;
  int arrived = value != nullptr ? take_value(arguments, outcome, value, reasons) : -1;
  if (arrived < 0) {
    // What single sends of a multicast raise is among its reasons; any other exception is raised to the caller.
    if (as_router(arguments[0])->raise_errors || recipients == Recipients::several ||
        PyErr_ExceptionMatches(PyExc_Exception) == 0) {
      end_message(state, outcome.values[field_message_id], false);
      return Step::raised;
    }
    arrived = 0;
    const Ref text = text_of_exception();
    reasons = text ? Ref::steal(list_of({recipients == Recipients::everybody ? all_failed_ : send_failed_, text.get()}))
                   : Ref();
    if (!reasons) {
      end_message(state, outcome.values[field_message_id], false);
      return Step::raised;
    }
  }
  outcome.made_at = SystemClock::exact_wall();
  return conclude(arguments, arrived == 1, std::move(reasons), result);
}

// A coroutine that took a message without waiting took it when it was handed over: the clock is not read again.
[[gnu::flatten]] Step finish(PyObject* const* arguments, PyObject* value, PyObject** result) {
  const RoutingResultObject& outcome = *as_result(kept(arguments));
  if (value != Py_True || outcome.recipients != Recipients::peer || outcome.suspended_at != 0.0) [[unlikely]] {
    return finish_any(arguments, value, result);
  }
  return conclude(arguments, true, {}, result);
}

[[gnu::noinline]] Step refuse_duplicate(Ref result, PyObject** out) {
  Py_XSETREF(as_result(result.get())->peer, Py_NewRef(Py_None));
  PyObject* reasons = list_of({duplicate_});
  if (reasons == nullptr) {
    return Step::raised;
  }
  settle_result(result.get(), false, reasons);
  *out = result.release();
  return Step::returned;
}

// Sends to those who have the capability. What is awaited gives the reason of each.
[[gnu::noinline]] Sent send_to_several(PyObject* const* arguments, RoutingResultObject& outcome) {
  PyObject *router = arguments[0], *message = arguments[1], *capability = arguments[4];
  PyObject* const query[] = {router, capability};
  const Ref endpoints = Ref::steal(PyObject_VectorcallMethod(audience_, query, 2, nullptr));
  const Ref peers = endpoints ? Ref::steal(PyDict_Keys(endpoints.get())) : Ref();
  if (!peers) {
    return {};
  }
  outcome.values[field_recipients] = Py_NewRef(peers.get());
  PyObject* const call[] = {router, message, peers.get(), endpoints.get()};
  return sent_of(Ref::steal(PyObject_Vectorcall(send_to_each_, call, 4, nullptr)));
}

bool is_direct(PyObject* strategy) noexcept { return strategy == direct_ || strategy == nullptr; }

// `agent`: its handler, if that is whom the message is for.
[[gnu::always_inline]] inline Step route_to(Recipients recipients, const Ref& agent, PyObject* const* arguments,
                                            PyObject** result) {
  const MessageRouterObject& router = *as_router(arguments[0]);
  PyObject *message = arguments[1], *target = arguments[3];
  const bool to_one = recipients == Recipients::peer || recipients == Recipients::agent;
  Ref own_id = id_of(message);
  PyObject* const id = own_id.get();
  if (id == nullptr) {
    return Step::raised;
  }
  const std::optional<std::uint32_t> hash = expect_message(*router.state, id);
  Ref answer = Ref::steal(new_result(std::move(own_id), to_one ? target : Py_None, SystemClock::exact_wall()));
  // While the table's memory is on its way.
  Ref prepared = answer && hash && recipients == Recipients::peer ? prepare_send(router, message, target) : Ref();
  const Begun begun = answer ? begin_message(*router.state, id, hash, SystemClock::coarse_monotonic()) : Begun::failed;
  if (begun != Begun::yes) [[unlikely]] {
    if (prepared && !Ref::steal(PyObject_CallMethod(prepared.get(), "close", nullptr))) {
      return Step::raised;
    }
    return begun == Begun::duplicate ? refuse_duplicate(std::move(answer), result) : Step::raised;
  }
  RoutingResultObject& outcome = *as_result(answer.get());
  outcome.recipients = recipients;
  keep(arguments, std::move(answer));
  if (prepared) [[likely]] {
    *result = prepared.release();
    return Step::await;
  }
  Sent sent = recipients == Recipients::agent     ? ask_agent(agent, message)
              : recipients == Recipients::several ? send_to_several(arguments, outcome)
                                                  : hand_over(router, message, to_one ? target : nullptr);
  if (!sent.awaited) [[unlikely]] {
    return finish_any(arguments, sent.answer.get(), result);
  }
  *result = sent.awaited.release();
  return Step::await;
}

// To an agent of this process, to those with a capability or to everybody, as far as that is done natively.
[[gnu::noinline]] Step route_to_others(PyObject* const* arguments, PyObject** result) {
  const MessageRouterObject& router = *as_router(arguments[0]);
  PyObject *strategy = arguments[2], *capability = arguments[4];
  if (is_direct(strategy)) {
    const Ref agent = agent_of(router, arguments[3]);
    return agent ? route_to(Recipients::agent, agent, arguments, result) : Step::delegate;
  }
  if (router.peer_service == Py_None) {
    return Step::delegate;
  }
  if (strategy == multicast_ && capability != nullptr && PyUnicode_CheckExact(capability) && is_truthy(capability)) {
    return route_to(Recipients::several, {}, arguments, result);
  }
  if (strategy == broadcast_ && can_broadcast(router)) {
    return route_to(Recipients::everybody, {}, arguments, result);
  }
  return Step::delegate;
}

[[gnu::flatten]] Step route(PyObject* const* arguments, PyObject** result) {
  const MessageRouterObject& router = *as_router(arguments[0]);
  if (!router.shortcut || !PyDict_CheckExact(arguments[1])) [[unlikely]] {
    return Step::delegate;
  }
  if (is_direct(arguments[2]) && router.peer_service != Py_None && is_plain_target(router, arguments[3])) [[likely]] {
    return route_to(Recipients::peer, {}, arguments, result);
  }
  return route_to_others(arguments, result);
}

constexpr NativeOperation kRoute{
    .name = "message_router.route_message",
    .run = Guarded<route, Step::raised>::call,
    .self_type = message_router_type,
    .parameters = {"message", "strategy", "target", "capability"},
    .required = 1,
    .positional = 4,
    .resume = Guarded<finish, Step::raised>::call,
    .suspended = note_suspended,
};

// ---- agents of this process

// Hands the message to the agent's handler; its reply is the result.
[[gnu::flatten]] Step request(PyObject* const* arguments, PyObject** result) {
  const MessageRouterObject& router = *as_router(arguments[0]);
  if (arguments[3] != nullptr && arguments[3] != Py_None) [[unlikely]] {
    return Step::delegate;  // somebody has to watch the time
  }
  const Ref handler = Ref::share(item_under(router.agents, arguments[1]));
  if (!handler) [[unlikely]] {
    return PyErr_Occurred() != nullptr ? Step::raised : Step::delegate;
  }
  Sent sent = ask_agent(handler, arguments[2]);
  if (sent.awaited) {
    *result = sent.awaited.release();
    return Step::await;
  }
  *result = sent.answer.release();
  return *result != nullptr ? Step::returned : Step::raised;
}

constexpr NativeOperation kRequest{
    .name = "message_router.request",
    .run = Guarded<request, Step::raised>::call,
    .self_type = message_router_type,
    .parameters = {"agent_id", "message", "timeout"},
    .required = 2,
    .positional = 3,
};

PyObject* bind(PyObject* /*module*/, PyObject* args) {
  PyObject *direct = nullptr, *broadcast = nullptr, *multicast = nullptr, *send_to_each = nullptr;
  if (PyArg_ParseTuple(args, "OOOO:_bind_message_router", &direct, &broadcast, &multicast, &send_to_each) == 0) {
    return nullptr;
  }
  direct_ = Py_NewRef(direct);
  broadcast_ = Py_NewRef(broadcast);
  multicast_ = Py_NewRef(multicast);
  send_to_each_ = Py_NewRef(send_to_each);
  Py_RETURN_NONE;
}

}  // namespace

PyMethodDef router_functions[] = {
    {"_bind_message_router", bind, METH_VARARGS,
     "Called once, with the strategies that are done natively and what sends to several."},
    {nullptr, nullptr, 0, nullptr}};

void add_router_operations() {
  msg_id_ = PyUnicode_InternFromString("msg_id");
  nonce_ = PyUnicode_InternFromString("nonce");
  audience_ = PyUnicode_InternFromString("_audience");
  duplicate_ = PyUnicode_InternFromString("Duplicate message");
  all_failed_ = PyUnicode_InternFromString("All sends failed");
  send_failed_ = PyUnicode_InternFromString("Send failed");
  add_operation(kRoute);
  add_operation(kRequest);
  add_send_operations();
}

}  // namespace peercore::bindings
