// peercore._core.MessageRouter, and what its Python half asks of it.
#include "routing/message_router.hpp"

#include <structmember.h>

#include <cstddef>
#include <utility>
#include <vector>

#include "base/errors.hpp"
#include "base/registration.hpp"
#include "peercore/crypto/random.hpp"
#include "routing/routing_result.hpp"

namespace peercore::bindings {
namespace {

using routing::PeerScores;
using routing::SentMessagesLimits;

PyTypeObject* type_ = nullptr;

PyObject* router_new(PyTypeObject* type, PyObject* /*args*/, PyObject* /*kwargs*/) {
  const Result<crypto::HashKey> key = crypto::random_hash_key();
  if (!key) {
    return raise(key.error());
  }
  Ref object = Ref::steal(type->tp_alloc(type, 0));
  if (!object) {
    return nullptr;
  }
  MessageRouterObject& self = *as_router(object.get());
  self.peer_service = Py_NewRef(Py_None);
  self.agents = PyDict_New();
  self.routes = PyDict_New();
#if PY_VERSION_HEX < 0x030C0000
  self.dict = PyDict_New();  // CPython 3.11 specialises method calls only on objects that have it
#endif
  self.state = new RouterState(key.value());
  return self.agents != nullptr && self.routes != nullptr ? object.release() : nullptr;
}

int router_init(PyObject* object, PyObject* args, PyObject* kwargs) {
  static const char* keywords[] = {"shortcut", "raise_errors", "keep_for", "max_ids", "keep_failed", nullptr};
  int shortcut = 1, raise_errors = 0, keep_failed = 0;
  PyObject* keep_for = Py_None;
  Py_ssize_t max_ids = 0;
  if (PyArg_ParseTupleAndKeywords(args, kwargs, "|$ppOnp:MessageRouter", const_cast<char**>(keywords), &shortcut,
                                  &raise_errors, &keep_for, &max_ids, &keep_failed) == 0) {
    return -1;
  }
  SentMessagesLimits limits;
  limits.keep_for.reset();
  limits.max_ids = static_cast<std::size_t>(max_ids);
  limits.keep_failed = keep_failed != 0;
  if (keep_for != Py_None) {
    limits.keep_for = Seconds{PyFloat_AsDouble(keep_for)};
    if (PyErr_Occurred() != nullptr) {
      return -1;
    }
  }
  MessageRouterObject& self = *as_router(object);
  self.shortcut = shortcut != 0;
  self.raise_errors = raise_errors != 0;
  self.state->sent.configure(limits);
  return 0;
}

int router_traverse(PyObject* object, visitproc visit, void* arg) {
  const MessageRouterObject& self = *as_router(object);
  Py_VISIT(self.dict);
  Py_VISIT(self.peer_service);
  Py_VISIT(self.agents);
  Py_VISIT(self.routes);
  Py_VISIT(Py_TYPE(object));
  return self.state != nullptr ? self.state->others.traverse(visit, arg) : 0;
}

// The tables stay: what still reaches this object finds them empty.
int router_clear(PyObject* object) {
  MessageRouterObject& self = *as_router(object);
  Py_CLEAR(self.dict);
  Py_XSETREF(self.peer_service, Py_NewRef(Py_None));
  for (PyObject* table : {self.agents, self.routes}) {
    if (table != nullptr) {
      PyDict_Clear(table);
    }
  }
  return 0;
}

void router_dealloc(PyObject* object) {
  PyObject_GC_UnTrack(object);
  MessageRouterObject& self = *as_router(object);
  if (self.weak_references != nullptr) {
    PyObject_ClearWeakRefs(object);
  }
  delete self.state;
  Py_CLEAR(self.dict);
  Py_CLEAR(self.peer_service);
  Py_CLEAR(self.agents);
  Py_CLEAR(self.routes);
  PyTypeObject* type = Py_TYPE(object);
  type->tp_free(object);
  Py_DECREF(type);
}

// ---- messages that go the way through Python

PyObject* begin(PyObject* object, PyObject* id) {
  const Begun begun = begin_message(*as_router(object)->state, id, std::nullopt, SystemClock().monotonic());
  return begun != Begun::failed ? PyBool_FromLong(begun == Begun::yes) : nullptr;
}

PyObject* end(PyObject* object, PyObject* args) {
  PyObject* id = nullptr;
  int arrived = 0;
  if (PyArg_ParseTuple(args, "Op:_end", &id, &arrived) == 0) {
    return nullptr;
  }
  end_message(*as_router(object)->state, id, arrived != 0);
  Py_RETURN_NONE;
}

PyObject* sent_ages(PyObject* object, PyObject* /*unused*/) {
  const RouterState& state = *as_router(object)->state;
  const Seconds now = SystemClock().monotonic();
  // A copy first: hashing an id may run code that sends messages.
  std::vector<std::pair<Ref, Seconds>> known;
  state.sent.each(
      [&](const MessageId& id, Seconds begun) { known.emplace_back(Ref::steal(id_object(state, id)), begun); });
  Ref ages = Ref::steal(PyDict_New());
  for (const auto& [id, begun] : known) {
    const Ref age = Ref::steal(PyFloat_FromDouble((now - begun).count()));
    if (!ages || !age || !id || PyDict_SetItem(ages.get(), id.get(), age.get()) < 0) {
      return nullptr;
    }
  }
  return ages.release();
}

PyObject* sent_count(PyObject* object, PyObject* /*unused*/) {
  return PyLong_FromSize_t(as_router(object)->state->sent.size());
}

PyObject* make_result(PyObject* /*type*/, PyObject* args) {
  PyObject *id = nullptr, *recipients = nullptr, *failed = nullptr, *errors = nullptr;
  if (PyArg_ParseTuple(args, "OO!O!O!:_result", &id, &PyList_Type, &recipients, &PyList_Type, &failed, &PyList_Type,
                       &errors) == 0) {
    return nullptr;
  }
  PyObject* result = new_result(Ref::share(id), Py_None, SystemClock::exact_wall());
  if (result != nullptr) {
    as_result(result)->values[field_recipients] = Py_NewRef(recipients);
    as_result(result)->values[field_failed_recipients] = Py_NewRef(failed);
    settle_result(result, PyList_GET_SIZE(recipients) != 0, Py_NewRef(errors));
  }
  return result;
}

PyObject* new_id(PyObject* /*type*/, PyObject* /*unused*/) { return new_routed_id(); }

// ---- peers

PyObject* note(PyObject* object, PyObject* args) {
  PyObject* peer = nullptr;
  int arrived = 0;
  double suspended_at = 0.0;
  if (PyArg_ParseTuple(args, "Opd:_note", &peer, &arrived, &suspended_at) == 0) {
    return nullptr;
  }
  note_send(*as_router(object)->state, peer, arrived != 0, suspended_at);
  Py_RETURN_NONE;
}

PyObject* ranked(PyObject* object, PyObject* args) {
  PyObject *peers = nullptr, *reachable = nullptr;
  if (PyArg_ParseTuple(args, "O!O:_ranked", &PyList_Type, &peers, &reachable) == 0) {
    return nullptr;
  }
  RouterState& state = *as_router(object)->state;
  std::vector<PeerScores::Candidate> candidates(static_cast<std::size_t>(PyList_GET_SIZE(peers)));
  for (std::size_t i = 0; i < candidates.size(); ++i) {
    PyObject* peer = PyList_GET_ITEM(peers, static_cast<Py_ssize_t>(i));
    const int there = PySequence_Contains(reachable, peer);
    if (there < 0) {
      return nullptr;
    }
    candidates[i].reachable = there == 1;
    static_cast<void>(peer_key(state, peer, candidates[i].id));
  }
  const std::vector<std::uint32_t> order = state.scores.ranked(candidates, SystemClock().monotonic());
  Ref list = Ref::steal(PyList_New(static_cast<Py_ssize_t>(order.size())));
  for (std::size_t i = 0; list && i < order.size(); ++i) {
    PyList_SET_ITEM(list.get(), static_cast<Py_ssize_t>(i), Py_NewRef(PyList_GET_ITEM(peers, order[i])));
  }
  return list.release();
}

PyMethodDef methods[] = {
    {"_begin", Guarded<begin>::call, METH_O,
     "_begin(id): whether it is no duplicate; then it has to be given to _end."},
    {"_end", Guarded<end>::call, METH_VARARGS, "_end(id, arrived): the message has been sent, or has not."},
    {"_sent_ages", Guarded<sent_ages>::call, METH_NOARGS, "dict: id -> seconds since the message was begun."},
    {"_sent_count", sent_count, METH_NOARGS, "int: how many ids are known."},
    {"_new_id", Guarded<new_id>::call, METH_NOARGS | METH_STATIC, "A new message id."},
    {"_result", make_result, METH_VARARGS | METH_STATIC,
     "_result(message_id, recipients, failed, errors): a RoutingResult of this moment."},
    {"_note", Guarded<note>::call, METH_VARARGS,
     "_note(peer, arrived, begun): how a send went that was begun at time.monotonic()."},
    {"_ranked", Guarded<ranked>::call, METH_VARARGS, "_ranked(peers, reachable): list of peers, the best first."},
    {nullptr, nullptr, 0, nullptr}};

PyMemberDef members[] = {
    {"__dictoffset__", T_PYSSIZET, offsetof(MessageRouterObject, dict), READONLY, nullptr},
    {"__weaklistoffset__", T_PYSSIZET, offsetof(MessageRouterObject, weak_references), READONLY, nullptr},
    {"_peer_service", T_OBJECT_EX, offsetof(MessageRouterObject, peer_service), 0, "What sends, or None."},
    {"_agents", T_OBJECT_EX, offsetof(MessageRouterObject, agents), READONLY, "dict: agent id -> handler."},
    {"_routing_table", T_OBJECT_EX, offsetof(MessageRouterObject, routes), READONLY, "dict: destination -> route."},
    {nullptr, 0, 0, 0, nullptr}};

PyGetSetDef getters[] = {{"__dict__", PyObject_GenericGetDict, PyObject_GenericSetDict, nullptr, nullptr},
                         {nullptr, nullptr, nullptr, nullptr, nullptr}};

PyType_Slot slots[] = {{Py_tp_new, slot(Guarded<router_new>::call)},
                       {Py_tp_init, slot(Guarded<router_init, -1>::call)},
                       {Py_tp_dealloc, slot(router_dealloc)},
                       {Py_tp_traverse, slot(router_traverse)},
                       {Py_tp_clear, slot(router_clear)},
                       {Py_tp_getset, getters},
                       {Py_tp_members, members},
                       {Py_tp_methods, methods},
                       {0, nullptr}};

PyType_Spec spec = {"peercore._core.MessageRouter", sizeof(MessageRouterObject), 0,
                    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE | Py_TPFLAGS_HAVE_GC, slots};

}  // namespace

PyTypeObject* message_router_type() noexcept { return type_; }

bool register_message_router(PyObject* module) {
  add_router_operations();
  return add_type(module, spec, type_) && init_routing_result(module) &&
         PyModule_AddFunctions(module, router_functions) == 0;
}

}  // namespace peercore::bindings
