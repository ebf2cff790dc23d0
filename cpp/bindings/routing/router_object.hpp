#pragma once

#include <array>

#include "base/python_api.hpp"
#include "peercore/routing/balancer.hpp"
#include "routing/router_state.hpp"

namespace peercore::bindings {

/// peercore._core.MessageRouter, which message_router.cpp defines.
struct RouterObject {
  PyObject_HEAD
  PyObject* dict;
  PyObject* weak_references;
  PyObject* peer_service;    ///< None until there is one
  PyObject* agents;          ///< dict: agent id -> handler
  PyObject* routes;          ///< dict: destination -> route
  PyObject* registry_peers;  ///< dict: peers whose address came from the registry
  PyObject* balancer;
  PyObject* calls;  ///< a CallTable, which `__init__` sets
  RouterState* state;
  routing::Balancer::Policy call_policy;
  routing::Balancer::Policy anycast_policy;
  bool raise_errors;     ///< whether exceptions of the peer service reach the caller
  bool reports_v1_2_id;  ///< a result has v1.2's `message_id`, and not the id of the duplicate check
  bool multicast_self;   ///< a multicast goes to this node too
  bool uses_routes;      ///< otherwise `routes` is only stored

  auto references() noexcept { return std::array{&peer_service, &agents, &routes, &registry_peers, &balancer, &calls}; }
  bool init();
  int traverse(visitproc visit, void* arg) const { return state != nullptr ? state->traverse(visit, arg) : 0; }
  // The dicts break their own cycles, so they stay valid for a finalizer that still reaches this object.
  void clear() { Py_XSETREF(peer_service, Py_NewRef(Py_None)); }
  void destroy() const { delete state; }
};

[[nodiscard]] inline RouterObject& as_router(PyObject* object) noexcept {
  return *reinterpret_cast<RouterObject*>(object);
}

/// Whether `peers` is a plain dict with an address for `peer`, so that a send needs none from the registry.
[[nodiscard]] inline bool is_configured(PyObject* peers, PyObject* peer) noexcept {
  PyObject* const address = PyDict_CheckExact(peers) ? PyDict_GetItem(peers, peer) : nullptr;
  return address != nullptr && address != Py_None;
}

/// Calls the peer service's `send_message`, and returns what that returns. `address` is null, or its
/// `registry_address`. Null with a Python error set.
[[nodiscard]] Ref send_through_service(const RouterObject& router, PyObject* next_hop, PyObject* message,
                                       PyObject* address);

}  // namespace peercore::bindings
