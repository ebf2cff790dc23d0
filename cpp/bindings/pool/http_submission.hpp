#pragma once

#include "base/python_api.hpp"

namespace peercore::bindings {

/// Sends an exchange that has a `PoolCall`, now, and returns the LoopFuture that will have what `request` would return
/// or raise. No Task is made unless Python has to go on with the request. New reference, or null with a Python error
/// set: without a running loop, for one.
[[nodiscard]] PyObject* submit(PyObject* exchange);

}  // namespace peercore::bindings
