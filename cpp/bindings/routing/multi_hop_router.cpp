// peercore._core.HopRouter: base of MultiHopRouter. Its two hot calls skip Python while no option needs it.
#include "routing/multi_hop.hpp"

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

  auto references() noexcept { return std::array{&forwarding}; }
  void clear() {
    native = nullptr;
    clear_references(*this);
  }
};

PyObject *wake_ = nullptr, *handlers_name_ = nullptr, *payload_name_ = nullptr, *type_name_ = nullptr;
PyObject* default_type_ = nullptr;
OverrideGuard routes_;     // watches MultiHopRouter.get_route, which v1.2 calls through self
OverrideGuard transport_;  // watches MultiHopRouter._send_to_peer, by which v1.2 sends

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

Step run_send(NativeCall& call, PyObject** result) {
  HopForwarding* native = fast_path(call.self);
  const auto [given_destination, payload, ttl] = call.first<3>();
  const std::string_view destination = utf8_of(given_destination);
  if (native == nullptr || destination.empty() || (ttl != nullptr && ttl != Py_None)) {
    return Step::delegate;
  }
  const auto submitted = native->submit(destination, payload, native->default_ttl_s(), false);
  if (!submitted) {
    return Step::raised;
  }
  if (const std::string_view reason = submitted->refusal; !reason.empty()) {
    *result = PyObject_CallMethod(call.self, "_warn_refused", "Os#", given_destination, reason.data(),
                                  static_cast<Py_ssize_t>(reason.size()));  // returns None
  } else {
    Ref id =
        Ref::steal(PyUnicode_FromStringAndSize(submitted->id.data(), static_cast<Py_ssize_t>(submitted->id.size())));
    *result = id && wake(call.self, *native) ? id.release() : nullptr;
  }
  return *result != nullptr ? Step::returned : Step::raised;
}

// A message for this node that needs nothing but a call of its handler.
struct Delivery {
  Ref handler{};  // null if Python has to decide
  Ref payload{};
  Ref id_and_type{};
};

Delivery direct_delivery(PyObject* self, HopForwarding& native, PyObject* data, PyObject* id) {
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
  PyErr_Clear();  // the Python method raises the error again
  return delivery.handler.get() != Py_None ? std::move(delivery) : Delivery{};
}

// `value`: what the handler has returned, or null with its exception set.
Step finish_delivery(NativeCall& call, PyObject* value, PyObject** result) {
  HopRouterObject* const self = as_router(call.self);
  PyObject* const id = PyTuple_GET_ITEM(call.state, 0);
  --self->handling;
  if (self->native != nullptr) {
    const SavedError saved;
    const Arrival how = value != nullptr ? Arrival::local : Arrival::handler_error;
    const routing::Moment now = self->native->received_at();
    self->native->core().handled(utf8_of(id), how, now);
  }
  if (value == nullptr) {
    const Ref error = PyErr_ExceptionMatches(PyExc_Exception) != 0 ? take_exception() : Ref();
    PyObject* const type = PyTuple_GET_ITEM(call.state, 1);
    if (!error || !Ref::steal(PyObject_CallMethod(call.self, "_log_handler_error", "OOO", id, type, error.get()))) {
      return Step::raised;
    }
  }
  *result = Py_NewRef(Py_True);
  return Step::returned;
}

// Queues a message for its next hop, or calls its handler.
[[gnu::noinline]] Step receive_new(HopForwarding& native, NativeCall& call, HopParts parts, PyObject** result) {
  const auto [given_sender, data] = call.first<2>();
  PyObject* const destination = destination_of(parts.forward);
  const bool is_own = destination != nullptr && same_text(utf8_of(destination), native.core().own_id());
  Delivery delivery = is_own ? direct_delivery(call.self, native, data, parts.id) : Delivery{};
  if (destination == nullptr || (is_own && !delivery.handler)) {
    return Step::delegate;
  }
  const std::string_view sender = utf8_of(given_sender);
  const routing::Moment now = native.received_at();
  ReadMessage message;
  if (!native.read(given_sender, data, message)) {
    native.core().count(Arrival::malformed);
    *result = Py_NewRef(Py_False);
    return Step::returned;
  }
  const Arrival arrival = native.core().receive(message, sender, now);
  if (arrival == Arrival::local && delivery.handler) {
    ++as_router(call.self)->handling;
    call.state = delivery.id_and_type.release();
    return await_then<Guarded<finish_delivery, Step::raised>::call>(
        Ref::steal(PyObject_CallOneArg(delivery.handler.get(), delivery.payload.get())), call, result);
  }
  if (arrival == Arrival::queued && !wake(call.self, native)) {
    return Step::raised;
  }
  *result = Py_NewRef(Py_True);
  return Step::returned;
}

[[gnu::flatten]] Step run_incoming(NativeCall& call, PyObject** result) {
  HopForwarding* native = fast_path(call.self);
  if (native == nullptr) [[unlikely]] {
    return Step::delegate;
  }
  const auto [given_sender, data] = call.first<2>();
  const HopParts parts(data);
  if (parts.forward == nullptr || PyDict_GET_SIZE(parts.forward) == 0) [[unlikely]] {
    return Step::delegate;
  }
  if (parts.id != nullptr && native->drops_as_duplicate(utf8_of(parts.id))) {
    *result = Py_NewRef(Py_True);
    return Step::returned;
  }
  return receive_new(*native, call, parts, result);
}

constexpr NativeOperation kSend{
    .name = "multi_hop.send_message",
    .run = Guarded<run_send, Step::raised>::call,
    .parameters = {"destination", "payload", "ttl"},
    .required = 2,
    .positional = 3,
};
constexpr NativeOperation kIncoming{
    .name = "multi_hop.handle_incoming_message",
    .run = Guarded<run_incoming, Step::raised>::call,
    .parameters = {"sender", "message_data"},
    .required = 2,
    .positional = 2,
    .resume = Guarded<finish_delivery, Step::raised>::call,
};

// ---- the type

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
  return routes_.watch(type, {"get_route"}) && transport_.watch(type, {"_send_to_peer"}) ? Py_NewRef(Py_None) : nullptr;
}

PyMemberDef members[] = {
    {"_handling", T_PYSSIZET, offsetof(HopRouterObject, handling), 0, "How many handlers are running."}};

PyGetSetDef getters[] = {
    {"_forwarding", get_forwarding, set_forwarding, "HopForwarding: the forwarding state.", nullptr}};

PyMethodDef methods[] = {{"_bind", bind, METH_NOARGS | METH_CLASS, "Record the original get_route and _send_to_peer."}};

}  // namespace

bool register_hop_router(PyObject* module) {
  wake_ = PyUnicode_InternFromString("_wake");
  handlers_name_ = PyUnicode_InternFromString("_message_handlers");
  payload_name_ = PyUnicode_InternFromString("payload");
  type_name_ = PyUnicode_InternFromString("type");
  default_type_ = PyUnicode_InternFromString("default");
  add_operations<HopRouterObject>({&kSend, &kIncoming});
  return add_type<HopRouterObject>(module, {.name = "peercore._core.HopRouter",
                                            .create = new_object<HopRouterObject>,
                                            .methods = methods,
                                            .members = members,
                                            .getters = getters});
}

}  // namespace peercore::bindings
