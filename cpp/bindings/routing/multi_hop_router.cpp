// peercore._core.HopRouter: base of MultiHopRouter. Its two hot calls skip Python while no option needs it.
#include "routing/multi_hop.hpp"

#include <structmember.h>

#include <algorithm>
#include <array>
#include <cstddef>

#include "base/dict_items.hpp"
#include "base/errors.hpp"
#include "base/native_method.hpp"
#include "base/override_guard.hpp"
#include "base/registration.hpp"
#include "peercore/base/short_text.hpp"
#include "routing/await_then.hpp"

namespace peercore::bindings {
namespace {

using routing::Arrival;

struct HopRouterObject {
  PyObject_HEAD
  PyObject* dict;
  PyObject* weak_references;
  PyObject* forwarding;   // HopForwarding
  HopForwarding* native;  // the same, or null
  Py_ssize_t handling;    // handlers that are running
};

PyTypeObject* type_ = nullptr;
PyObject *wake_ = nullptr, *handlers_name_ = nullptr, *payload_name_ = nullptr, *type_name_ = nullptr;
PyObject* default_type_ = nullptr;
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

// A message for this node that needs nothing but a call of its handler.
struct Delivery {
  Ref handler{};  // null if Python has to decide
  Ref payload{};
  Ref id_and_type{};
};

Delivery plain_delivery(PyObject* self, HopForwarding& native, PyObject* data, PyObject* id) {
  PyObject* const payload = items_named(data, std::array{payload_name_})[0];
  if (id == nullptr || routing::split_id(utf8_of(id)).confirmed || payload == nullptr || !PyDict_CheckExact(payload) ||
      as_router(self)->handling >= std::max<std::int64_t>(native.core().config().max_queue_size, 1)) {
    return {};
  }
  PyObject* const given = items_named(payload, std::array{type_name_})[0];
  PyObject* const type = given != nullptr ? given : default_type_;
  if (!PyUnicode_CheckExact(type) || utf8_of(type) == "multi_hop_confirmation") {
    return {};
  }
  Delivery delivery{.payload = Ref::share(payload), .id_and_type = Ref::steal(PyTuple_Pack(2, id, type))};
  const Ref handlers = Ref::steal(delivery.id_and_type ? PyObject_GetAttr(self, handlers_name_) : nullptr);
  if (handlers && PyDict_CheckExact(handlers.get())) {
    delivery.handler = Ref::share(PyDict_GetItemWithError(handlers.get(), type));
  }
  PyErr_Clear();  // Python meets it again
  return delivery.handler.get() != Py_None ? std::move(delivery) : Delivery{};
}

// `value`: what the handler has returned, or null with its exception set.
Step finish_delivery(PyObject* const* arguments, PyObject* value, PyObject** result) {
  HopRouterObject* const self = as_router(arguments[0]);
  PyObject* const id = PyTuple_GET_ITEM(kept(arguments), 0);
  --self->handling;
  if (self->native != nullptr) {
    const SavedError saved;
    const Arrival how = value != nullptr ? Arrival::local : Arrival::handler_error;
    const routing::Moment now = self->native->received_at();
    self->native->core().handled(utf8_of(id), how, now);
  }
  if (value == nullptr) {
    const Ref error = PyErr_ExceptionMatches(PyExc_Exception) != 0 ? take_exception() : Ref();
    PyObject* const type = PyTuple_GET_ITEM(kept(arguments), 1);
    if (!error || !Ref::steal(PyObject_CallMethod(arguments[0], "_log_handler_error", "OOO", id, type, error.get()))) {
      return Step::raised;
    }
  }
  *result = Py_NewRef(Py_True);
  return Step::returned;
}

// Queues a message for its next hop, or calls its handler.
[[gnu::noinline]] Step receive_new(HopForwarding& native, PyObject* const* arguments, HopParts parts,
                                   PyObject** result) {
  PyObject* const destination = destination_of(parts.forward);
  const bool is_own = destination != nullptr && same_text(utf8_of(destination), native.core().own_id());
  Delivery delivery = is_own ? plain_delivery(arguments[0], native, arguments[2], parts.id) : Delivery{};
  if (destination == nullptr || (is_own && !delivery.handler)) {
    return Step::delegate;
  }
  const std::string_view sender = utf8_of(arguments[1]);
  const routing::Moment now = native.received_at();
  ReadMessage message;
  if (!native.read(arguments[1], arguments[2], message)) {
    native.core().count(Arrival::malformed);
    *result = Py_NewRef(Py_False);
    return Step::returned;
  }
  const Arrival arrival = native.core().receive(message, sender, now);
  if (arrival == Arrival::local && delivery.handler) {
    ++as_router(arguments[0])->handling;
    keep(arguments, std::move(delivery.id_and_type));
    return await_then<Guarded<finish_delivery, Step::raised>::call>(
        Ref::steal(PyObject_CallOneArg(delivery.handler.get(), delivery.payload.get())), arguments, result);
  }
  if (arrival == Arrival::queued && !wake(arguments[0], native)) {
    return Step::raised;
  }
  *result = Py_NewRef(Py_True);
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
  return receive_new(*native, arguments, parts, result);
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
    .resume = Guarded<finish_delivery, Step::raised>::call,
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
    {"_handling", T_PYSSIZET, offsetof(HopRouterObject, handling), 0, "How many handlers are running."},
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
  handlers_name_ = PyUnicode_InternFromString("_message_handlers");
  payload_name_ = PyUnicode_InternFromString("payload");
  type_name_ = PyUnicode_InternFromString("type");
  default_type_ = PyUnicode_InternFromString("default");
  add_operation(kSend);
  add_operation(kIncoming);
  return add_type(module, spec, type_);
}

}  // namespace peercore::bindings
