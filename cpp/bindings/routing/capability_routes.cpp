#include "routing/capability_routes.hpp"

#include <array>

#include "peercore/base/clock.hpp"
#include "routing/balancer.hpp"

namespace peercore::bindings {
namespace {

// How long sends that never wait may run here. Python's `fan_out` then lets the event loop run between the others.
constexpr Seconds kMaxBusy{0.001};

struct CapabilityNames {
  PyObject *registry, *copy_on_read, *find_by_capability, *entity_id, *endpoint, *peers, *send, *send_to_chosen;
  PyObject *deliver_multicast, *continue_anycast, *continue_multicast, *choose_for_anycast;
} capability_names_{};

template <class... Arguments>
Ref call_by_name(PyObject* object, PyObject* method_name, Arguments... arguments) {
  const std::array<PyObject*, 1 + sizeof...(arguments)> all{object, arguments...};
  return Ref::steal(PyObject_VectorcallMethod(method_name, all.data(), all.size(), nullptr));
}

// `getattr(object, name, None)`, without the cost of an AttributeError. Null with a Python error set.
Ref attribute_or_none(PyObject* object, PyObject* name) {
  PyObject* value = nullptr;
  const int found = PyObject_GetOptionalAttr(object, name, &value);
  return found == 0 ? Ref::share(Py_None) : Ref::steal(value);
}

// A dict from the id of each agent with the capability to its endpoint. None if the registry would copy each agent,
// which Python avoids. Null with a Python error set.
Ref find_endpoints(const CapabilityRoute& route) {
  const Ref registry = Ref::steal(PyObject_GetAttr(route.router, capability_names_.registry));
  const Ref copies = registry ? attribute_or_none(registry.get(), capability_names_.copy_on_read) : Ref();
  if (!copies || copies.get() == Py_True) {
    return copies ? Ref::share(Py_None) : Ref();
  }
  const Ref found = call_by_name(registry.get(), capability_names_.find_by_capability, route.capability);
  const Ref agents = Ref::steal(found ? PySequence_Tuple(found.get()) : nullptr);
  Ref endpoints = Ref::steal(agents ? PyDict_New() : nullptr);
  for (Py_ssize_t i = 0; endpoints && i < PyTuple_GET_SIZE(agents.get()); ++i) {
    PyObject* const agent = PyTuple_GET_ITEM(agents.get(), i);
    const Ref id = Ref::steal(PyObject_GetAttr(agent, capability_names_.entity_id));
    const Ref endpoint = id ? attribute_or_none(agent, capability_names_.endpoint) : Ref();
    if (!endpoint || PyDict_SetItem(endpoints.get(), id.get(), endpoint.get()) < 0) {
      return {};
    }
  }
  return endpoints;
}

// Removes the peer service's own id from a dict. False with a Python error set.
bool remove_own_id(const CapabilityRoute& route, PyObject* endpoints) {
  const Ref own_id = attribute_or_none(route.peer_service, capability_names_.entity_id);
  const int is_listed = own_id ? PyDict_Contains(endpoints, own_id.get()) : -1;
  return is_listed == 0 || (is_listed == 1 && PyDict_DelItem(endpoints, own_id.get()) == 0);
}

// Whether `peers` is a plain dict with an address for `peer`, so that the send needs none from the registry.
bool is_configured(PyObject* peers, PyObject* peer) {
  PyObject* const address = PyDict_CheckExact(peers) ? PyDict_GetItem(peers, peer) : nullptr;
  return address != nullptr && address != Py_None;
}

// Whether the list `recipients` is not empty, and each of them `is_configured`.
bool are_configured(PyObject* peers, PyObject* recipients) {
  for (Py_ssize_t i = 0; i < PyList_GET_SIZE(recipients); ++i) {
    if (!is_configured(peers, PyList_GET_ITEM(recipients, i))) {
      return false;
    }
  }
  return PyList_GET_SIZE(recipients) != 0;
}

// Runs a send until it ends or suspends. Returns its outcome, or a tuple of its coroutine and what that has yielded.
// Null with a Python error set.
Ref begin_send(const CapabilityRoute& route, PyObject* method_name, PyObject* peer) {
  const Ref sending = call_by_name(route.router, method_name, peer, route.message, peer, Py_None);
  PyObject* value = nullptr;
  const PySendResult step = sending ? PyIter_Send(sending.get(), Py_None, &value) : PYGEN_ERROR;
  return Ref::steal(step == PYGEN_NEXT ? Py_BuildValue("(ON)", sending.get(), value) : value);
}

Ref delivered_to(PyObject* recipients) { return Ref::steal(Py_BuildValue("(O[][])", recipients)); }

}  // namespace

Ref begin_multicast(const CapabilityRoute& route, bool include_self) {
  const Ref endpoints = find_endpoints(route);
  if (!endpoints || endpoints.get() == Py_None) {
    return endpoints ? call_by_name(route.router, capability_names_.deliver_multicast, route.message, route.capability)
                     : Ref();
  }
  if (!include_self && !remove_own_id(route, endpoints.get())) {
    return {};
  }
  const Ref recipients = Ref::steal(PyDict_Keys(endpoints.get()));
  const Ref peers = recipients ? attribute_or_none(route.peer_service, capability_names_.peers) : Ref();
  if (!peers) {
    return {};
  }
  if (!are_configured(peers.get(), recipients.get())) {
    return call_by_name(route.router, capability_names_.deliver_multicast, route.message, route.capability,
                        endpoints.get());
  }
  const Seconds busy_until = SystemClock().monotonic() + kMaxBusy;
  for (Py_ssize_t i = 0; i < PyList_GET_SIZE(recipients.get()); ++i) {
    const Ref begun = begin_send(route, capability_names_.send, PyList_GET_ITEM(recipients.get(), i));
    if (!begun) {
      return {};
    }
    if (begun.get() != Py_True || SystemClock().monotonic() > busy_until) {
      const Ref reached = Ref::steal(PyList_GetSlice(recipients.get(), 0, i));
      return reached ? call_by_name(route.router, capability_names_.continue_multicast, route.message, endpoints.get(),
                                    reached.get(), begun.get())
                     : Ref();
    }
  }
  return delivered_to(recipients.get());
}

Ref begin_anycast(const CapabilityRoute& route) {
  const Ref peers = attribute_or_none(route.peer_service, capability_names_.peers);
  const Ref choice = peers ? call_by_name(route.router, capability_names_.choose_for_anycast, route.capability) : Ref();
  if (!choice) {
    return {};
  }
  PyObject* const agent = PyTuple_Check(choice.get()) ? PyTuple_GetItem(choice.get(), 0) : nullptr;
  const Ref begun = agent != nullptr && is_configured(peers.get(), agent)
                        ? begin_send(route, capability_names_.send_to_chosen, agent)
                        : Ref::share(Py_None);
  if (begun && begun.get() != Py_True) {
    return call_by_name(route.router, capability_names_.continue_anycast, route.message, route.capability, choice.get(),
                        begun.get());
  }
  end_counted_send(route.balancer, agent, static_cast<bool>(begun));
  const Ref recipients = Ref::steal(begun ? Py_BuildValue("[O]", agent) : nullptr);
  return recipients ? delivered_to(recipients.get()) : Ref();
}

void init_capability_routes() {
  const auto intern = PyUnicode_InternFromString;
  capability_names_ = {.registry = intern("registry"),
                       .copy_on_read = intern("copy_on_read"),
                       .find_by_capability = intern("find_by_capability"),
                       .entity_id = intern("entity_id"),
                       .endpoint = intern("endpoint"),
                       .peers = intern("peers"),
                       .send = intern("_send"),
                       .send_to_chosen = intern("_send_to_chosen"),
                       .deliver_multicast = intern("_deliver_multicast"),
                       .continue_anycast = intern("_continue_anycast"),
                       .continue_multicast = intern("_continue_multicast"),
                       .choose_for_anycast = intern("_choose_for_anycast")};
}

}  // namespace peercore::bindings
