#pragma once

#include "base/python_api.hpp"

namespace peercore::bindings {

/// peercore._core.CallCounts: those counts of a capability's calls that a success changes. Python's subclass in
/// `routing/call_counts.py` has the others.
struct CallCountsObject {
  PyObject_HEAD
  long long active;
  long long replied;
  long long failures_in_a_row;
  double responded_at;

  bool init() noexcept {
    responded_at = -Py_INFINITY;
    return true;
  }
  /// These return false with a Python error set.
  [[nodiscard]] bool note_response() noexcept;
  [[nodiscard]] bool end_replied() noexcept;
};

[[nodiscard]] inline CallCountsObject& as_call_counts(PyObject* object) noexcept {
  return *reinterpret_cast<CallCountsObject*>(object);
}

[[nodiscard]] bool register_call_counts(PyObject* module);

}  // namespace peercore::bindings
