// The state of peercore._core.Balancer. listing.cpp maintains its agents and fleets, and balancer.cpp does the rest.
#pragma once

#include <array>
#include <cstdint>
#include <optional>
#include <set>
#include <unordered_map>
#include <vector>

#include "base/python_api.hpp"
#include "peercore/routing/balancer.hpp"

namespace peercore::bindings {

/// The core's balancer with Python's ids, and with a future for each waiting call.
struct BalancerObject {
  using Core = routing::Balancer;
  struct Waiter {
    Core::FleetId fleet;
    Core::Place place;
    Ref capability;
    Ref future;
  };
  struct State {
    Core core;
    std::vector<Ref> agent_ids;                        ///< by the core's number
    std::unordered_map<Core::Number, Waiter> waiters;  ///< by the number of their place; exactly the core's
    std::set<Core::Number> pending_offers;             ///< see `has_pending_offer`
    Py_ssize_t remove_agents_at = 0;
  };

  PyObject_HEAD
  PyObject* agents;     ///< dict: agent id -> the core's number
  PyObject* endpoints;  ///< dict: agent id -> the endpoint of its latest listing
  PyObject* fleets;     ///< dict: capability -> the core's number, the oldest first
  PyObject* stamps;     ///< dict: capability -> what tells whether its listing is current
  State* state;

  auto references() noexcept { return std::array{&agents, &endpoints, &fleets, &stamps}; }
  bool init();
  int traverse(visitproc visit, void* arg) const;
  // The dicts and futures break their own cycles, and a call that the collector closes still ends its send here.
  void clear() {}
  void destroy() const { delete state; }
};

[[nodiscard]] inline BalancerObject& as_balancer(PyObject* object) noexcept {
  return *reinterpret_cast<BalancerObject*>(object);
}

/// Looks a key up in `agents` or `fleets`. Nothing for an unknown key. An unhashable one sets a Python error too.
[[nodiscard]] inline std::optional<std::uint32_t> number_in(PyObject* table, PyObject* key) noexcept {
  PyObject* const number = PyDict_GetItemWithError(table, key);
  return number != nullptr ? std::optional(static_cast<std::uint32_t>(PyLong_AsLong(number))) : std::nullopt;
}

/// Of a str in UTF-8, with any lone surrogates. Nothing for another object, or with a Python error set.
[[nodiscard]] std::optional<routing::Balancer::Hash> hash_of(PyObject* text);

/// These add the agent or the fleet if it is new. Nothing with a Python error set.
[[nodiscard]] std::optional<routing::Balancer::AgentId> agent_number(const BalancerObject& self, PyObject* id);
[[nodiscard]] std::optional<routing::Balancer::FleetId> fleet_number(const BalancerObject& self, PyObject* capability);

/// It invalidates the numbers of agents that are in no fleet and have no running send.
void remove_unused_agents(const BalancerObject& self);
/// Removes a fleet that has neither members nor waiting calls. It may leave a Python error set.
void remove_fleet_if_unused(const BalancerObject& self, PyObject* capability);

/// Completes the futures of the calls that need not wait any longer. No Python error may be set.
void serve_waiters(const BalancerObject& self);

/// Methods of the type.
PyObject* set_members(PyObject* object, PyObject* const* arguments, Py_ssize_t count);
PyObject* is_current(PyObject* object, PyObject* const* arguments, Py_ssize_t count);

}  // namespace peercore::bindings
