#pragma once

#include "base/python_api.hpp"
#include "peercore/pool/circuit_breaker.hpp"
#include "pool/http_exchange.hpp"

namespace peercore::bindings {

/// Hands a call's leave back to its breaker. Once: later ones do nothing.
void settle(PoolCall& call, pool::Outcome outcome);

/// The leave as a Python object, peercore._core.Admission. New reference, or null with a Python error set.
[[nodiscard]] PyObject* new_admission(PyObject* breaker, pool::Permit permit);

}  // namespace peercore::bindings
