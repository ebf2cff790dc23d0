#pragma once

#include <array>
#include <chrono>
#include <cstddef>
#include <cstdint>

#include "base/python_api.hpp"

namespace peercore::bindings {

enum ResultField : std::uint8_t {
  field_success,
  field_message_id,
  field_recipients,
  field_failed_recipients,
  field_timestamp,
  field_errors
};
inline constexpr std::size_t kResultFields = 6;

/// Whom a message is for.
enum class Recipients : std::uint8_t {
  peer,
  agent,  ///< of this process: it has the message when its handler is done, whatever that returns
  several,
  everybody
};

/// `peercore._core.RoutingResult`, the base of v1.2's dataclass. Most callers look at `success` alone, so the lists and
/// the time become objects when they are asked for.
struct RoutingResultObject {
  PyObject_HEAD
  PyObject* dict;
  PyObject* weak_references;
  std::array<PyObject*, kResultFields> values;  ///< null: not set, or what `peer` and the rest say
  PyObject* peer;                               ///< the one it was for, if it was for one; null: made by Python
  std::chrono::nanoseconds made_at;             ///< since the epoch
  double suspended_at;                          ///< monotonic seconds; 0: the peer service never waited
  bool arrived;
  Recipients recipients;
};

[[nodiscard]] inline RoutingResultObject* as_result(PyObject* object) noexcept {
  return reinterpret_cast<RoutingResultObject*>(object);
}

/// A result without an outcome yet. `peer`: None if it is for several. New reference, or null with a Python error set.
[[nodiscard]] PyObject* new_result(Ref message_id, PyObject* peer, std::chrono::nanoseconds made_at);
/// Gives it the outcome, once; `reason` (a new reference to a list, or null) says why it failed.
void settle_result(PyObject* result, bool arrived, PyObject* reasons);

[[nodiscard]] bool init_routing_result(PyObject* module);

}  // namespace peercore::bindings
