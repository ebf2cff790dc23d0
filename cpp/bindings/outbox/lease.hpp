#pragma once

#include <optional>
#include <string>

#include "base/bindings.hpp"
#include "peercore/outbox/lease.hpp"
#include "peercore/queue/message.hpp"

namespace peercore::bindings {

struct LeaseObject;

/// The C++ part of a LeaseObject.
struct BoundLease : outbox::Lease {
  LeaseObject* object = nullptr;        ///< its owner
  std::optional<queue::Message> row{};  ///< for a message from a file
  pybind11::bytes payload{};            ///< see `payload_of`
};

/// peercore._core.Lease: a claimed message. A send in a task reads many of its fields, so it is no pybind11 class.
///
/// Thread safety: the GIL. Ownership: a schedule holds a reference to each of its leases.
struct LeaseObject {
  PyObject_HEAD
  PyObject* owner;         ///< unique to the claim, so that a late call for an earlier lease cannot affect a later one
  PyObject* recipient_id;  ///< the store's key
  PyObject* message;       ///< null until the row is converted
  PyObject* factory;       ///< converts the row
  BoundLease* lease;

  auto references() noexcept { return std::array{&owner, &recipient_id, &message, &factory}; }
  void clear() const {}  // every cycle also passes through a schedule, or through a mutable Python object
  void destroy() const { delete lease; }
};

/// A lease for a store's Python message. `outbox::Lease::recipient` is left to the schedule.
[[nodiscard]] pybind11::object new_lease(pybind11::handle owner, pybind11::handle message);
/// The same for a row, which becomes a Python message only if that is asked for.
[[nodiscard]] pybind11::object new_lease(pybind11::handle owner, queue::Message row, pybind11::handle recipient_id,
                                         pybind11::handle factory);

/// Raises TypeError for any other object.
[[nodiscard]] inline BoundLease& bound_lease(pybind11::handle object) {
  return *checked_cast<LeaseObject>(object).lease;
}

/// For the leases of a schedule, all of which `new_lease` has made. Borrowed.
[[nodiscard]] inline pybind11::handle object_of(const outbox::Lease& lease) noexcept {
  // NOLINTNEXTLINE(cppcoreguidelines-pro-type-static-cast-downcast)
  return reinterpret_cast<PyObject*>(static_cast<const BoundLease&>(lease).object);
}

/// The stored text of a lease that has a row. It moves out of the row, so that the request and the Python message share
/// one copy.
[[nodiscard]] const pybind11::bytes& payload_of(const BoundLease& lease);

/// The lease's Python message. Converting a row runs Python code.
[[nodiscard]] pybind11::object message_of(const BoundLease& lease);

/// A message's id as the schedule compares it. The ids of a `MemoryStore` are numbers.
[[nodiscard]] std::string message_key(pybind11::handle message_id);

/// Converts a member of the Python enum `Outcome`.
[[nodiscard]] outbox::Outcome outcome_of(pybind11::handle member);

void register_lease(pybind11::module_& module);

}  // namespace peercore::bindings
