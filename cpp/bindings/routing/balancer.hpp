#pragma once

#include "base/python_api.hpp"

namespace peercore::bindings {

/// A new `peercore._core.Balancer`. Null with a Python error set.
[[nodiscard]] PyObject* new_balancer();

/// Counts a send to an agent that the balancer has not chosen. False if it is not counted, with no Python error set.
[[nodiscard]] bool begin_direct_send(PyObject* balancer, PyObject* agent) noexcept;
/// Ends a send that is counted. Preserves a Python error that is set.
void end_counted_send(PyObject* balancer, PyObject* agent, bool succeeded) noexcept;

}  // namespace peercore::bindings
