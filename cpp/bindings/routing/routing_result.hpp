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

/// What is known of a send to one peer while it is in flight.
struct SendState {
  PyObject* peer;   ///< None: the recipients are chosen in Python
  bool is_counted;  ///< as running, by the balancer
  bool raises;      ///< an exception of the send goes on to the caller, instead of being its outcome
  bool to_agent;    ///< a local agent, which has the message whatever its handler returns
};

/// `peercore._core.RoutingResult`, the base of v1.2's dataclass. Most callers read only `success`, so the lists and
/// the timestamp of a successful direct send are made on first access.
struct RoutingResultObject {
  PyObject_HEAD
  PyObject* dict;
  PyObject* weak_references;
  std::array<PyObject*, kResultFields> values;  ///< null: unset, or not made yet
  std::chrono::nanoseconds completed_at;        ///< since the epoch
  SendState send;                               ///< owns `peer`, which is null in a result that Python made

  auto references() noexcept {
    auto& [success, message_id, recipients, failed_recipients, timestamp, errors] = values;
    return std::array{&success, &message_id, &recipients, &failed_recipients, &timestamp, &errors, &send.peer};
  }
};

[[nodiscard]] inline RoutingResultObject* as_result(PyObject* object) noexcept {
  return reinterpret_cast<RoutingResultObject*>(object);
}

/// A result without an outcome. Null with a Python error set.
[[nodiscard]] Ref new_result(Ref message_id, PyObject* peer);
/// `outcome`: True if the one peer has the message, or else a tuple of recipients, failed recipients and errors.
/// False with a Python error set.
[[nodiscard]] bool complete_result(PyObject* result, PyObject* outcome);

[[nodiscard]] bool init_routing_result(PyObject* module);

}  // namespace peercore::bindings
