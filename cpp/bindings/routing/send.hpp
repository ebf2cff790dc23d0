#pragma once

#include <array>

#include "base/python_api.hpp"

namespace peercore::bindings {

/// peercore._core.Send: one slot at one agent, from the balancer's choice until the send ends. It ends once, at the
/// latest when it is dropped.
struct SendObject {
  PyObject_HEAD
  PyObject* balancer;  ///< null once the send has ended
  PyObject* capability;
  PyObject* agent;
  PyObject* endpoint;
  unsigned long long number;
  double began_at;

  /// Frees the slot, which a waiting call may get at once. Preserves a Python error that is set.
  void end(bool succeeded) noexcept;

  auto references() noexcept { return std::array{&balancer, &capability, &agent, &endpoint}; }
  void clear() const {}  // like a tuple it needs none: every cycle also passes through a mutable object
  void destroy() noexcept { end(false); }
};

/// The objects are borrowed.
struct SendFields {
  PyObject* balancer;
  PyObject* capability;
  PyObject* agent;
  PyObject* endpoint;
  unsigned long long number;
  double began_at;
};

/// Null with a Python error set.
[[nodiscard]] Ref new_send(const SendFields& fields) noexcept;
[[nodiscard]] inline SendObject& as_send(PyObject* object) noexcept { return *reinterpret_cast<SendObject*>(object); }

/// `peercore.base.clock.monotonic()`, which tests and the simulator replace. -1 with a Python error set.
[[nodiscard]] double router_time() noexcept;

[[nodiscard]] bool register_send(PyObject* module);

}  // namespace peercore::bindings
