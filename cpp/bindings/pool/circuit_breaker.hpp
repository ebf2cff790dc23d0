#pragma once

#include <new>

#include "base/python_api.hpp"
#include "peercore/base/clock.hpp"
#include "peercore/pool/circuit_breaker.hpp"

namespace peercore::bindings {

/// peercore._core.CircuitBreaker: the base of CircuitBreaker, with its four hot methods. Its attributes go through
/// BreakerState. Thread safety: the GIL, which no method releases; a clock callable runs before the breaker is touched,
/// and a change is logged afterwards.
struct CircuitBreakerObject {
  PyObject_HEAD
  PyObject* dict;
  PyObject* clock;  // callable, or null for the system clock
  pool::CircuitBreaker breaker;
  EpochMap epoch;

  auto references() noexcept { return std::array{&clock}; }
  bool init() {
    new (&breaker) pool::CircuitBreaker();
    new (&epoch) EpochMap();
    return true;
  }
  void destroy() { breaker.~CircuitBreaker(); }
};

/// Null when the object is not a CircuitBreaker.
[[nodiscard]] CircuitBreakerObject* breaker_object(PyObject* object) noexcept;

/// The breaker, for code that bypasses the Python methods. Null also when `can_execute` or a `record_*` method is
/// overridden, or the object has its own clock. Its times are readings of SystemClock::monotonic.
[[nodiscard]] pool::CircuitBreaker* pristine_breaker_of(PyObject* object);

/// False with a Python error set, if a clock callable raised.
[[nodiscard]] bool read_clock(CircuitBreakerObject* self, Seconds& now);

/// Calls the breaker's `_log_change` if its state is no longer `before`. False with a Python error set.
[[nodiscard]] bool log_breaker_change(PyObject* object, pool::CircuitBreaker::State before);

/// Wraps a permit as peercore._core.Admission. New reference, or null with a Python error set.
[[nodiscard]] PyObject* new_admission(PyObject* breaker, pool::Permit permit);

}  // namespace peercore::bindings
