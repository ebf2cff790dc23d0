// peercore._core.Balancer, for the router's other native parts. _core.pyi describes its methods.
#pragma once

#include "base/python_api.hpp"
#include "peercore/routing/balancer.hpp"

namespace peercore::bindings {

/// A new `peercore._core.Balancer`. Null with a Python error set.
[[nodiscard]] PyObject* new_balancer();

/// Whether the fleet's latest listing still holds at `now`. -1 with a Python error set.
[[nodiscard]] int is_listing_current(PyObject* balancer, PyObject* capability, double now);
/// Whether a call that waited aside has been granted a slot, but has not resumed yet.
[[nodiscard]] bool has_pending_offer(PyObject* balancer) noexcept;
/// Returns a `Send`, or else as a bool whether to wait. `key` is a str or None, and replaces the request's affinity.
/// Null with a Python error set.
[[nodiscard]] Ref choose_agent(PyObject* balancer, PyObject* capability, routing::Balancer::Request request,
                               PyObject* key, double now);
[[nodiscard]] bool has_errors(PyObject* balancer, PyObject* capability, PyObject* agent) noexcept;

/// Counts a send to an agent that the balancer has not chosen. False if it is not counted, with no Python error set.
[[nodiscard]] bool begin_direct_send(PyObject* balancer, PyObject* agent) noexcept;
/// Ends a send that is counted. Preserves a Python error that is set.
void end_counted_send(PyObject* balancer, PyObject* agent, bool succeeded) noexcept;

}  // namespace peercore::bindings
