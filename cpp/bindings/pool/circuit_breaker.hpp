#pragma once

#include <array>

#include "base/python_api.hpp"
#include "peercore/base/clock.hpp"
#include "peercore/pool/circuit_breaker.hpp"

namespace peercore::bindings {

/// peercore._core.CircuitBreaker: base of CircuitBreaker. Thread safety: the GIL, which no method gives up; a clock
/// callable runs before the breaker is touched.
struct CircuitBreakerObject {
  PyObject_HEAD
  PyObject* dict;
  PyObject* weak_references;
  PyObject* clock;                    // callable, or null for the machine's clocks
  std::array<PyObject*, 3> settings;  // failure_threshold, recovery_timeout, half_open_max_calls: as they were given
  PyObject* shown_failure;            // the last failure as callers saw or set it, or null
  Seconds shown_failure_at;           // the reading that it stands for
  unsigned int deleted;               // bit per attribute that a caller has deleted
  pool::CircuitBreaker breaker;
  EpochMap epoch;
};

[[nodiscard]] PyTypeObject* circuit_breaker_type() noexcept;

/// The breaker inside an object, or null when the object is no CircuitBreaker.
[[nodiscard]] pool::CircuitBreaker* breaker_of(PyObject* object) noexcept;

/// The same for who goes past the Python methods: null also when one of `can_execute` and `record_*` is overridden or
/// patched, or when the object has a clock of its own. Times for it are readings of SystemClock::monotonic.
[[nodiscard]] pool::CircuitBreaker* plain_breaker_of(PyObject* object);

/// One reading of the breaker's clock. False with a Python error set (a clock callable that raised).
[[nodiscard]] bool read_clock(CircuitBreakerObject* self, Seconds& now);

/// v1.2's name of a state: a CircuitState member (borrowed), or null with a Python error set before they are known.
[[nodiscard]] PyObject* state_member(pool::CircuitBreaker::State state);

/// Attributes of the type (circuit_breaker_attributes.cpp).
extern PyGetSetDef circuit_breaker_attributes[];
/// Takes the three settings as v1.2 does, any number. False with a Python error set.
[[nodiscard]] bool set_settings(CircuitBreakerObject* self, const std::array<PyObject*, 3>& values);
/// Remembers the members of CircuitState: closed, open, half-open.
void set_state_members(const std::array<PyObject*, 3>& members) noexcept;

}  // namespace peercore::bindings
