// One send to one peer, and the many that make up a message for several.
#include <array>

#include "base/dict_items.hpp"
#include "base/errors.hpp"
#include "base/native_method.hpp"
#include "routing/message_router.hpp"
#include "routing/routing_result.hpp"

namespace peercore::bindings {
namespace {

PyObject *msg_type_ = nullptr, *message_ = nullptr;
PyObject *send_message_ = nullptr, *broadcast_message_ = nullptr;
PyObject *peers_ = nullptr, *send_ = nullptr;

// ---- one send

// Whether the peer service need not be told where the peer is: it has an entry that stays, or nobody knows an endpoint.
bool is_known(PyObject* service, PyObject* peer, PyObject* endpoint) {
  if (endpoint == nullptr || endpoint == Py_None) {
    return true;
  }
  bool known = false;
  const Ref peers = Ref::steal(PyObject_GetAttr(service, peers_));
  if (peers && PyDict_Check(peers.get())) {
    // What `delivery._introduced` enters while somebody sends to the peer is of a type derived from str.
    PyObject* const address = PyDict_GetItemWithError(peers.get(), peer);
    known = address != nullptr && (PyUnicode_CheckExact(address) || !PyUnicode_Check(address));
  } else if (peers) {
    known = PySequence_Contains(peers.get(), peer) == 1;
  }
  PyErr_Clear();
  return known;
}

bool is_native_send(const MessageRouterObject& router, PyObject* peer, PyObject* message, PyObject* endpoint) {
  return router.shortcut && router.peer_service != Py_None && PyDict_CheckExact(message) &&
         is_plain_target(router, peer) && is_known(router.peer_service, peer, endpoint);
}

// Why a send failed: None if the message arrived, an empty text if the peer service says no more. `value` is its
// answer, or null with the exception set. Null if that is to be raised to the caller.
Ref reason_of(const MessageRouterObject& router, PyObject* peer, PyObject* value, double suspended_at) {
  const int arrived = value == Py_True ? 1 : value != nullptr ? PyObject_IsTrue(value) : -1;
  if (arrived < 0 && (router.raise_errors || PyErr_ExceptionMatches(PyExc_Exception) == 0)) {
    return {};
  }
  Ref reason = arrived == 1   ? Ref::share(Py_None)
               : arrived == 0 ? Ref::steal(PyUnicode_New(0, 0))
                              : text_of_exception();
  note_outcome(*router.state, peer, arrived == 1, suspended_at);
  return reason;
}

Step finish_send(PyObject* const* arguments, PyObject* value, PyObject** result) {
  const double suspended_at = as_result(kept(arguments))->suspended_at;
  *result = reason_of(*as_router(arguments[0]), arguments[1], value, suspended_at).release();
  return *result != nullptr ? Step::returned : Step::raised;
}

Step send(PyObject* const* arguments, PyObject** result) {
  const MessageRouterObject& router = *as_router(arguments[0]);
  PyObject *peer = arguments[1], *message = arguments[2];
  if (!is_native_send(router, peer, message, arguments[3])) {
    return Step::delegate;
  }
  Ref outcome = Ref::steal(new_result(Ref::share(Py_None), peer, {}));
  if (!outcome) {
    return Step::raised;
  }
  keep(arguments, std::move(outcome));
  Sent sent = hand_over(router, message, peer);
  if (!sent.awaited) {
    return finish_send(arguments, sent.answer.get(), result);
  }
  *result = sent.awaited.release();
  return Step::await;
}

constexpr NativeOperation kSend{
    .name = "message_router.send",
    .run = Guarded<send, Step::raised>::call,
    .self_type = message_router_type,
    .parameters = {"peer", "message", "endpoint"},
    .required = 2,
    .positional = 3,
    .resume = Guarded<finish_send, Step::raised>::call,
    .suspended = note_suspended,
};

// ---- many sends

// What `send_some` knows between two of its sends.
struct Sends {
  static constexpr Seconds kTurn{0.005};       // longest time for which sends that never wait keep the event loop busy
  static constexpr Py_ssize_t kLookEvery = 4;  // after how many of them the clock is read

  Seconds turn_ends = SystemClock().monotonic() + kTurn;
  Py_ssize_t begun = 0;
  Ref reasons;                // list: of those that have ended
  bool alone = false;         // whether the last one is a coroutine of its own, which gives the reason
  double suspended_at = 0.0;  // monotonic seconds; 0: it never waited
  Ref rest;                   // peercore.routing.fan_out.Rest, which has the others since one had to wait
  bool rest_awaited = false;

  [[nodiscard]] bool turn_is_over() const noexcept {
    return begun % kLookEvery == kLookEvery - 1 && SystemClock().monotonic() > turn_ends;
  }
};

constexpr const char* kSendsName = "peercore.Sends";

Sends& sends_of(PyObject* const* arguments) {
  return *static_cast<Sends*>(PyCapsule_GetPointer(kept(arguments), kSendsName));
}

// Sends to the next peer.
Sent begin_send(PyObject* const* arguments, Sends& sends) {
  const MessageRouterObject& router = *as_router(arguments[0]);
  PyObject* message = arguments[1];
  const Ref peer = Ref::share(PyList_GET_ITEM(arguments[2], sends.begun++));
  PyObject* endpoint = PyDict_GetItemWithError(arguments[3], peer.get());
  if (PyErr_Occurred() != nullptr) {
    return {};
  }
  sends.alone = !is_native_send(router, peer.get(), message, endpoint);
  if (!sends.alone) {
    return hand_over(router, message, peer.get());
  }
  PyObject* const call[] = {arguments[0], peer.get(), message, endpoint != nullptr ? endpoint : Py_None};
  return sent_of(Ref::steal(PyObject_VectorcallMethod(send_, call, 4, nullptr)));
}

// Adds the reason of the send that has ended. `value`: its answer, or null with the exception set. False if that is to
// be raised to the caller.
bool take_answer(PyObject* const* arguments, Sends& sends, PyObject* value) {
  if (sends.alone) {
    return value != nullptr && PyList_Append(sends.reasons.get(), value) == 0;
  }
  const Ref peer = Ref::share(PyList_GetItem(arguments[2], sends.begun - 1));
  const Ref reason = peer ? reason_of(*as_router(arguments[0]), peer.get(), value, sends.suspended_at) : Ref();
  return reason && PyList_Append(sends.reasons.get(), reason.get()) == 0;
}

// Sends until one has to be awaited, the loop wants its turn, or nobody is left.
Step go_on(PyObject* const* arguments, Sends& sends, PyObject** result) {
  while (sends.begun < PyList_GET_SIZE(arguments[2]) && !sends.turn_is_over()) {
    Sent sent = begin_send(arguments, sends);
    if (sent.awaited) {
      *result = sent.awaited.release();
      return Step::await;
    }
    if (!take_answer(arguments, sends, sent.answer.get())) {
      return Step::raised;
    }
  }
  *result = Py_NewRef(sends.reasons.get());
  return Step::returned;
}

Step send_some(PyObject* const* arguments, PyObject** result) {
  if (!PyList_CheckExact(arguments[2]) || !PyDict_Check(arguments[3])) {
    return Step::delegate;
  }
  auto sends = std::make_unique<Sends>();
  sends->reasons = Ref::steal(PyList_New(0));
  Ref capsule = Ref::steal(PyCapsule_New(sends.get(), kSendsName, [](PyObject* object) {
    delete static_cast<Sends*>(PyCapsule_GetPointer(object, kSendsName));
  }));
  if (!capsule || !sends->reasons) {
    return Step::raised;
  }
  Sends& kept_sends = *sends.release();  // the capsule's now
  keep(arguments, std::move(capsule));
  return go_on(arguments, kept_sends, result);
}

// An exception of the send that has waited ends the others too, before it goes on.
Step stop_rest(const Sends& sends, PyObject** result) {
  const bool closed = PyErr_ExceptionMatches(PyExc_GeneratorExit) != 0;
  const Ref error = take_exception();
  const Ref stopped = Ref::steal(PyObject_CallMethod(sends.rest.get(), "stop", nullptr));
  if (closed || !stopped) {  // a coroutine that is closed awaits nothing any more
    PyErr_SetObject(reinterpret_cast<PyObject*>(Py_TYPE(error.get())), error.get());
    return Step::raised;
  }
  *result = PyObject_CallMethod(sends.rest.get(), "stopped", "O", error.get());
  return *result != nullptr ? Step::await : Step::raised;
}

Step resume_sends(PyObject* const* arguments, PyObject* value, PyObject** result) {
  Sends& sends = sends_of(arguments);
  if (sends.rest_awaited) {
    const Py_ssize_t end = PyList_GET_SIZE(sends.reasons.get());
    const bool added = value != nullptr && PyList_SetSlice(sends.reasons.get(), end, end, value) == 0;
    *result = added ? Py_NewRef(sends.reasons.get()) : nullptr;
    return added ? Step::returned : Step::raised;
  }
  const bool taken = take_answer(arguments, sends, value);
  if (!sends.rest) {
    return taken ? go_on(arguments, sends, result) : Step::raised;
  }
  sends.rest_awaited = true;
  if (!taken) {
    return stop_rest(sends, result);
  }
  *result = PyObject_CallMethod(sends.rest.get(), "finish", nullptr);
  return *result != nullptr ? Step::await : Step::raised;
}

// A send has to wait: others go on with the rest meanwhile.
void share_rest(PyObject* const* arguments) {
  Sends& sends = sends_of(arguments);
  sends.suspended_at = SystemClock().monotonic().count();
  const Ref peers = Ref::steal(PyList_GetSlice(arguments[2], sends.begun, PyList_GET_SIZE(arguments[2])));
  sends.rest = peers ? Ref::steal(PyObject_CallFunctionObjArgs(arguments[4], arguments[0], arguments[1], peers.get(),
                                                               arguments[3], nullptr))
                     : Ref();
  if (!sends.rest) {  // this task goes on alone
    PyErr_WriteUnraisable(arguments[4]);
  }
}

constexpr NativeOperation kSendSome{
    .name = "message_router.send_some",
    .run = Guarded<send_some, Step::raised>::call,
    .self_type = message_router_type,
    .parameters = {"message", "peers", "endpoints", "go_on"},
    .required = 4,
    .positional = 4,
    .resume = Guarded<resume_sends, Step::raised>::call,
    .suspended = share_rest,
};

PyObject* type_of(PyObject* message) {
  PyObject* type = item_named(message, msg_type_);
  return type != nullptr ? type : message_;
}

}  // namespace

Sent sent_of(Ref returned) {
  if (returned && PyCoro_CheckExact(returned.get())) [[likely]] {
    return {{}, std::move(returned)};
  }
  Ref awaited = returned ? awaited_iterator(returned.get()) : Ref();
  const bool is_answer = !awaited && PyErr_Occurred() == nullptr;
  return {is_answer ? std::move(returned) : Ref(), std::move(awaited)};
}

void note_suspended(PyObject* const* arguments) {
  as_result(kept(arguments))->suspended_at = SystemClock().monotonic().count();
}

Ref agent_of(const MessageRouterObject& router, PyObject* target) {
  const bool may_be = PyDict_GET_SIZE(router.agents) != 0 && target != nullptr && PyUnicode_CheckExact(target) &&
                      PyUnicode_GET_LENGTH(target) != 0;
  return may_be ? Ref::share(item_under(router.agents, target)) : Ref();
}

Sent ask_agent(const Ref& handler, PyObject* message) {
  return sent_of(PyFunction_Check(handler.get()) ? call_python_function(handler.get(), std::array{message})
                                                 : Ref::steal(PyObject_CallOneArg(handler.get(), message)));
}

bool is_plain_target(const MessageRouterObject& router, PyObject* target) {
  if (target == nullptr || !PyUnicode_CheckExact(target) || PyUnicode_GET_LENGTH(target) == 0) {
    return false;
  }
  for (PyObject* table : {router.agents, router.routes}) {
    if (PyDict_GET_SIZE(table) != 0 && PyDict_Contains(table, target) != 0) {
      return false;
    }
  }
  return true;
}

bool can_broadcast(const MessageRouterObject& router) {
  return router.state->broadcast_message.find(broadcast_message_, router.peer_service) != nullptr ||
         PyObject_HasAttr(router.peer_service, broadcast_message_) != 0;
}

Sent hand_over(const MessageRouterObject& router, PyObject* message, PyObject* target) {
  PyObject* const type = type_of(message);
  PyObject* const service = router.peer_service;
  return sent_of(target != nullptr
                     ? router.state->send_message.call(send_message_, std::array{service, target, type, message})
                     : router.state->broadcast_message.call(broadcast_message_, std::array{service, type, message}));
}

Ref prepare_send(const MessageRouterObject& router, PyObject* message, PyObject* target) {
  PyObject* const function = router.state->send_message.find(send_message_, router.peer_service);
  if (function == nullptr || !is_async_def(function)) [[unlikely]] {
    return {};
  }
  Ref made = call_python_function(function, std::array{router.peer_service, target, type_of(message), message});
  if (!made) [[unlikely]] {
    PyErr_Clear();  // `hand_over` meets it again
  }
  return made;
}

Ref text_of_exception() {
  const Ref error = take_exception();
  const Ref name = Ref::steal(PyObject_GetAttrString(reinterpret_cast<PyObject*>(Py_TYPE(error.get())), "__name__"));
  Ref text = name ? Ref::steal(PyUnicode_FromFormat("%U: %S", name.get(), error.get())) : Ref();
  if (!text && name) {
    PyErr_Clear();  // it has no text of its own
    text = Ref::share(name.get());
  }
  return text;
}

void add_send_operations() {
  msg_type_ = PyUnicode_InternFromString("msg_type");
  message_ = PyUnicode_InternFromString("message");
  send_message_ = PyUnicode_InternFromString("send_message");
  broadcast_message_ = PyUnicode_InternFromString("broadcast_message");
  peers_ = PyUnicode_InternFromString("peers");
  send_ = PyUnicode_InternFromString("_send");
  add_operation(kSend);
  add_operation(kSendSome);
}

}  // namespace peercore::bindings
