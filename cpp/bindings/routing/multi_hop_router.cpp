// peercore._core.HopRouter: base of MultiHopRouter. Its two hot calls skip Python while no option needs it.
#include "routing/multi_hop.hpp"

#include <structmember.h>

#include <cstddef>

#include "base/errors.hpp"
#include "base/native_method.hpp"
#include "base/override_guard.hpp"
#include "base/registration.hpp"
#include "peercore/base/short_text.hpp"

namespace peercore::bindings {
namespace {

using routing::Arrival;

struct HopRouterObject {
  PyObject_HEAD
  PyObject* dict;
  PyObject* weak_references;
  PyObject* forwarding;   // HopForwarding
  HopForwarding* native;  // the same, or null
};

PyTypeObject* type_ = nullptr;
PyObject* wake_ = nullptr;
OverrideGuard routes_;     // watches MultiHopRouter.get_route, which v1.2 calls through self
OverrideGuard transport_;  // watches MultiHopRouter._send_to_peer, by which v1.2 sends

PyTypeObject* router_type() noexcept { return type_; }
HopRouterObject* as_router(PyObject* object) noexcept { return reinterpret_cast<HopRouterObject*>(object); }

// Null when Python code has to see the messages.
HopForwarding* fast_path(PyObject* object) {
  HopRouterObject* self = as_router(object);
  if (self->native == nullptr || !self->native->direct || !routes_.pristine(Py_TYPE(object), self->dict)) [[unlikely]] {
    return nullptr;
  }
  return self->native;
}

// Wakes the dispatcher if it has work earlier than it expects. An overridden `_send_to_peer` needs no `start`, so its
// event loop may have ended meanwhile, which only `_wake` can tell.
bool wake(PyObject* self, HopForwarding& native) {
  const bool on_schedule = !native.core().wants_service() && transport_.pristine(Py_TYPE(self), as_router(self)->dict);
  return on_schedule || Ref::steal(PyObject_CallMethodNoArgs(self, wake_));
}

Step run_send(PyObject* const* arguments, PyObject** result) {
  HopForwarding* native = fast_path(arguments[0]);
  PyObject* const ttl = arguments[3];
  const std::string_view destination = utf8_of(arguments[1]);
  if (native == nullptr || destination.empty() || (ttl != nullptr && ttl != Py_None)) {
    return Step::delegate;
  }
  const auto submitted = native->submit(destination, arguments[2], native->default_ttl_s(), false);
  if (!submitted) {
    return Step::raised;
  }
  if (const std::string_view reason = submitted->refusal; !reason.empty()) {
    *result = PyObject_CallMethod(arguments[0], "_warn_refused", "Os#", arguments[1], reason.data(),
                                  static_cast<Py_ssize_t>(reason.size()));  // returns None
  } else {
    Ref id =
        Ref::steal(PyUnicode_FromStringAndSize(submitted->id.data(), static_cast<Py_ssize_t>(submitted->id.size())));
    *result = id && wake(arguments[0], *native) ? id.release() : nullptr;
  }
  return *result != nullptr ? Step::returned : Step::raised;
}

// Queues a message for its next hop. One for this node goes to Python, which calls the handler.
[[gnu::noinline]] Step relay(HopForwarding& native, PyObject* const* arguments, PyObject* forward, PyObject** result) {
  PyObject* const destination = destination_of(forward);
  if (destination == nullptr || same_text(utf8_of(destination), native.core().own_id())) {
    return Step::delegate;
  }
  const std::string_view sender = utf8_of(arguments[1]);
  const routing::Moment now = native.received_at();
  ReadMessage message;
  const bool readable = native.read(arguments[1], arguments[2], message);
  if (!readable) {
    native.core().count(Arrival::malformed);
  } else if (native.core().receive(message, sender, now) == Arrival::queued && !wake(arguments[0], native)) {
    return Step::raised;
  }
  *result = Py_NewRef(readable ? Py_True : Py_False);
  return Step::returned;
}

[[gnu::flatten]] Step run_incoming(PyObject* const* arguments, PyObject** result) {
  HopForwarding* native = fast_path(arguments[0]);
  if (native == nullptr) [[unlikely]] {
    return Step::delegate;
  }
  const HopParts parts(arguments[2]);
  if (parts.forward == nullptr || PyDict_GET_SIZE(parts.forward) == 0) [[unlikely]] {
    return Step::delegate;
  }
  if (parts.id != nullptr && native->drops_as_duplicate(utf8_of(parts.id))) {
    *result = Py_NewRef(Py_True);
    return Step::returned;
  }
  return relay(*native, arguments, parts.forward, result);
}

constexpr NativeOperation kSend{
    .name = "multi_hop.send_message",
    .run = Guarded<run_send, Step::raised>::call,
    .self_type = router_type,
    .parameters = {"destination", "payload", "ttl"},
    .required = 2,
    .positional = 3,
};
constexpr NativeOperation kIncoming{
    .name = "multi_hop.handle_incoming_message",
    .run = Guarded<run_incoming, Step::raised>::call,
    .self_type = router_type,
    .parameters = {"sender", "message_data"},
    .required = 2,
    .positional = 2,
};

// ---- the type

PyObject* router_new(PyTypeObject* type, PyObject* /*args*/, PyObject* /*kwargs*/) {
  PyObject* self = type->tp_alloc(type, 0);
#if PY_VERSION_HEX < 0x030C0000
  if (self != nullptr) {
    as_router(self)->dict = PyDict_New();  // CPython 3.11 specialises method calls only on objects that have it
  }
#endif
  return self;
}

int router_traverse(PyObject* object, visitproc visit, void* arg) {
  Py_VISIT(as_router(object)->dict);
  Py_VISIT(as_router(object)->forwarding);
  Py_VISIT(Py_TYPE(object));
  return 0;
}

int router_clear(PyObject* object) {
  as_router(object)->native = nullptr;
  Py_CLEAR(as_router(object)->dict);
  Py_CLEAR(as_router(object)->forwarding);
  return 0;
}

void router_dealloc(PyObject* object) {
  PyObject_GC_UnTrack(object);
  if (as_router(object)->weak_references != nullptr) {
    PyObject_ClearWeakRefs(object);
  }
  static_cast<void>(router_clear(object));
  PyTypeObject* type = Py_TYPE(object);
  type->tp_free(object);
  Py_DECREF(type);
}

PyObject* get_forwarding(PyObject* object, void* /*unused*/) {
  PyObject* const found = as_router(object)->forwarding;
  if (found == nullptr) {
    PyErr_SetString(PyExc_AttributeError, "_forwarding");
  }
  return Py_XNewRef(found);
}

int set_forwarding(PyObject* object, PyObject* value, void* /*unused*/) {
  HopForwarding* const given = value != nullptr ? forwarding_of(value) : nullptr;
  if (given == nullptr) {
    PyErr_SetString(PyExc_TypeError, "_forwarding must be a HopForwarding");
    return -1;
  }
  HopRouterObject* self = as_router(object);
  Py_XSETREF(self->forwarding, Py_NewRef(value));
  self->native = given;
  return 0;
}

PyObject* bind(PyObject* type, PyObject* /*unused*/) {
  auto* const router = reinterpret_cast<PyTypeObject*>(type);
  const Ref route = Ref::steal(Py_BuildValue("(s)", "get_route"));
  const Ref send = Ref::steal(Py_BuildValue("(s)", "_send_to_peer"));
  if (!route || !send || !routes_.watch(router, route.get()) || !transport_.watch(router, send.get())) {
    return nullptr;
  }
  Py_RETURN_NONE;
}

PyMemberDef members[] = {
    {"__dictoffset__", T_PYSSIZET, offsetof(HopRouterObject, dict), READONLY, nullptr},
    {"__weaklistoffset__", T_PYSSIZET, offsetof(HopRouterObject, weak_references), READONLY, nullptr},
    {nullptr, 0, 0, 0, nullptr}};

PyGetSetDef getters[] = {
    {"__dict__", PyObject_GenericGetDict, PyObject_GenericSetDict, nullptr, nullptr},
    {"_forwarding", get_forwarding, set_forwarding, "HopForwarding: the forwarding state.", nullptr},
    {nullptr, nullptr, nullptr, nullptr, nullptr}};

PyMethodDef methods[] = {{"_bind", bind, METH_NOARGS | METH_CLASS, "Record the original get_route and _send_to_peer."},
                         {nullptr, nullptr, 0, nullptr}};

PyType_Slot slots[] = {{Py_tp_new, slot(router_new)},
                       {Py_tp_dealloc, slot(router_dealloc)},
                       {Py_tp_traverse, slot(router_traverse)},
                       {Py_tp_clear, slot(router_clear)},
                       {Py_tp_members, members},
                       {Py_tp_getset, getters},
                       {Py_tp_methods, methods},
                       {0, nullptr}};

PyType_Spec spec = {"peercore._core.HopRouter", sizeof(HopRouterObject), 0,
                    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE | Py_TPFLAGS_HAVE_GC, slots};

}  // namespace

bool register_hop_router(PyObject* module) {
  wake_ = PyUnicode_InternFromString("_wake");
  add_operation(kSend);
  add_operation(kIncoming);
  return add_type(module, spec, type_);
}

}  // namespace peercore::bindings
