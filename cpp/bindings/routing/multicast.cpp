#include "routing/multicast.hpp"

#include "peercore/base/clock.hpp"
#include "routing/by_name.hpp"
#include "routing/router_object.hpp"

namespace peercore::bindings {
namespace {

// How long sends that never wait may run here. Python's `fan_out` then lets the event loop run between the others.
constexpr Seconds kMaxBusy{0.001};

struct Names {
  PyObject *registry, *copy_on_read, *find_by_capability, *entity_id, *endpoint, *peers, *send;
  PyObject *deliver_multicast, *continue_multicast;
} names_{};

// A dict from the id of each agent with the capability to its endpoint. None if the registry would copy each agent,
// which Python avoids. Null with a Python error set.
Ref find_endpoints(const Multicast& route) {
  const Ref registry = Ref::steal(PyObject_GetAttr(route.router, names_.registry));
  const Ref copies = registry ? attribute_or_none(registry.get(), names_.copy_on_read) : Ref();
  if (!copies || copies.get() == Py_True) {
    return copies ? Ref::share(Py_None) : Ref();
  }
  const Ref found = call_by_name(registry.get(), names_.find_by_capability, route.capability);
  const Ref agents = Ref::steal(found ? PySequence_Tuple(found.get()) : nullptr);
  Ref endpoints = Ref::steal(agents ? PyDict_New() : nullptr);
  for (Py_ssize_t i = 0; endpoints && i < PyTuple_GET_SIZE(agents.get()); ++i) {
    PyObject* const agent = PyTuple_GET_ITEM(agents.get(), i);
    const Ref id = Ref::steal(PyObject_GetAttr(agent, names_.entity_id));
    const Ref endpoint = id ? attribute_or_none(agent, names_.endpoint) : Ref();
    if (!endpoint || PyDict_SetItem(endpoints.get(), id.get(), endpoint.get()) < 0) {
      return {};
    }
  }
  return endpoints;
}

// Removes the peer service's own id from a dict. False with a Python error set.
bool remove_own_id(const Multicast& route, PyObject* endpoints) {
  const Ref own_id = attribute_or_none(route.peer_service, names_.entity_id);
  const int is_listed = own_id ? PyDict_Contains(endpoints, own_id.get()) : -1;
  return is_listed == 0 || (is_listed == 1 && PyDict_DelItem(endpoints, own_id.get()) == 0);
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
Ref begin_send(const Multicast& route, PyObject* peer) {
  const Ref sending = call_by_name(route.router, names_.send, peer, route.message, peer, Py_None);
  PyObject* value = nullptr;
  const PySendResult step = sending ? PyIter_Send(sending.get(), Py_None, &value) : PYGEN_ERROR;
  return Ref::steal(step == PYGEN_NEXT ? Py_BuildValue("(ON)", sending.get(), value) : value);
}

}  // namespace

Ref begin_multicast(const Multicast& route, bool include_self) {
  const Ref endpoints = find_endpoints(route);
  if (!endpoints || endpoints.get() == Py_None) {
    return endpoints ? call_by_name(route.router, names_.deliver_multicast, route.message, route.capability) : Ref();
  }
  if (!include_self && !remove_own_id(route, endpoints.get())) {
    return {};
  }
  const Ref recipients = Ref::steal(PyDict_Keys(endpoints.get()));
  const Ref peers = recipients ? attribute_or_none(route.peer_service, names_.peers) : Ref();
  if (!peers) {
    return {};
  }
  if (!are_configured(peers.get(), recipients.get())) {
    return call_by_name(route.router, names_.deliver_multicast, route.message, route.capability, endpoints.get());
  }
  const Seconds busy_until = SystemClock().monotonic() + kMaxBusy;
  for (Py_ssize_t i = 0; i < PyList_GET_SIZE(recipients.get()); ++i) {
    const Ref begun = begin_send(route, PyList_GET_ITEM(recipients.get(), i));
    if (!begun) {
      return {};
    }
    if (begun.get() != Py_True || SystemClock().monotonic() > busy_until) {
      const Ref reached = Ref::steal(PyList_GetSlice(recipients.get(), 0, i));
      return reached ? call_by_name(route.router, names_.continue_multicast, route.message, endpoints.get(),
                                    reached.get(), begun.get())
                     : Ref();
    }
  }
  return Ref::steal(Py_BuildValue("(O[][])", recipients.get()));
}

void init_multicast() {
  const auto intern = PyUnicode_InternFromString;
  names_ = {.registry = intern("registry"),
            .copy_on_read = intern("copy_on_read"),
            .find_by_capability = intern("find_by_capability"),
            .entity_id = intern("entity_id"),
            .endpoint = intern("endpoint"),
            .peers = intern("peers"),
            .send = intern("_send"),
            .deliver_multicast = intern("_deliver_multicast"),
            .continue_multicast = intern("_continue_multicast")};
}

}  // namespace peercore::bindings
