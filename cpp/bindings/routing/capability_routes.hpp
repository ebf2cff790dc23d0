#pragma once

#include "base/python_api.hpp"

namespace peercore::bindings {

/// A multicast or anycast by a router without local agents. All objects are borrowed.
struct CapabilityRoute {
  PyObject* router;
  PyObject* balancer;
  PyObject* peer_service;
  PyObject* message;
  PyObject* capability;
};

/// These do the usual case, in which the recipients are in the peer service's dict and every send succeeds at once. In
/// any other case, they pass the work so far to a method of peercore.routing.router.MessageRouter.
///
/// The result is what `_deliver` would return: a delivery, or a coroutine for one. Null with a Python error set.
/// `include_self`: send to the peer service's own id too.
[[nodiscard]] Ref begin_multicast(const CapabilityRoute& route, bool include_self);
[[nodiscard]] Ref begin_anycast(const CapabilityRoute& route);

/// Called once, before the others.
void init_capability_routes();

}  // namespace peercore::bindings
