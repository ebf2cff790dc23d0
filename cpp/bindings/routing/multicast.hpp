#pragma once

#include "base/python_api.hpp"

namespace peercore::bindings {

/// A multicast by a router without local agents. All objects are borrowed.
struct Multicast {
  PyObject* router;
  PyObject* peer_service;
  PyObject* message;
  PyObject* capability;
};

/// Does the usual case, in which the recipients are in the peer service's dict and every send succeeds at once. In any
/// other case, it passes the work so far to a method of peercore.routing.router.MessageRouter.
///
/// The result is what `_deliver` would return: a delivery, or a coroutine for one. Null with a Python error set.
/// `include_self`: send to the peer service's own id too.
[[nodiscard]] Ref begin_multicast(const Multicast& route, bool include_self);

/// Called once, before `begin_multicast`.
void init_multicast();

}  // namespace peercore::bindings
