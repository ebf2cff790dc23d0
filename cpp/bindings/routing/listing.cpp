// How a registry's listings become the balancer's agents and fleets, and for how long they hold.

#include <algorithm>
#include <cstddef>
#include <utility>

#include "base/dict_items.hpp"
#include "base/errors.hpp"
#include "peercore/crypto/random.hpp"
#include "routing/balancer.hpp"
#include "routing/balancer_object.hpp"

namespace peercore::bindings {
namespace {

using routing::Balancer;

constexpr Py_ssize_t kMaxFleets = 10'000;
// Unused agents are removed whenever the table has doubled, so that a direct send need not add and remove its agent.
constexpr Py_ssize_t kMinAgentsForRemoval = 1024;

bool store_number(PyObject* table, PyObject* key, std::uint32_t number) {
  const Ref value = Ref::steal(PyLong_FromUInt32(number));
  return value && PyDict_SetItem(table, key, value.get()) == 0;
}

// Unless calls wait for it.
void remove_fleet(const BalancerObject& self, PyObject* capability) {
  if (const auto fleet = number_in(self.fleets, capability); fleet && !self.state->core.has_waiters(*fleet)) {
    if (PyDict_Pop(self.stamps, capability, nullptr) >= 0 && PyDict_DelItem(self.fleets, capability) == 0) {
      self.state->core.remove_fleet(*fleet);
    }
  }
}

// The arguments of `set_members`.
struct Listing {
  PyObject* agents;
  PyObject* local;
  PyObject* known;
  PyObject* capacities;
};

struct Entry {
  Ref id;
  Ref endpoint;
  std::uint32_t capacity = 0;
  bool is_known = true;
  bool is_new = false;
  bool has_moved = false;
};

// False with a Python error set.
bool read_entry(const BalancerObject& self, const Listing& listing, Py_ssize_t position, Entry& entry) {
  static PyObject* const entity_id_name = PyUnicode_InternFromString("entity_id");
  static PyObject* const endpoint_name = PyUnicode_InternFromString("endpoint");
  const Ref agent = Ref::share(PyList_GET_ITEM(listing.agents, position));
  entry.id = Ref::steal(PyObject_GetAttr(agent.get(), entity_id_name));
  PyObject* endpoint = nullptr;
  if (!entry.id || PyObject_GetOptionalAttr(agent.get(), endpoint_name, &endpoint) < 0) {
    return false;
  }
  entry.endpoint = endpoint != nullptr ? Ref::steal(endpoint) : Ref::share(Py_None);
  const Ref before = Ref::share(PyDict_GetItemWithError(self.endpoints, entry.id.get()));
  if (PyErr_Occurred() != nullptr) {
    return false;
  }
  const int has_moved = before ? PyObject_RichCompareBool(before.get(), entry.endpoint.get(), Py_NE) : 0;
  const int is_local = has_moved < 0 ? -1 : PyDict_Contains(listing.local, entry.id.get());
  const int is_known = is_local != 0              ? is_local
                       : listing.known == Py_None ? 1
                                                  : PySequence_Contains(listing.known, entry.id.get());
  PyObject* const capacity = is_known >= 0 ? PyList_GetItem(listing.capacities, position) : nullptr;
  if (capacity == nullptr || PyLong_AsUInt32(capacity, &entry.capacity) < 0) {
    return false;
  }
  entry.capacity = is_local == 1 || entry.capacity == 0 ? Balancer::kUnlimited : entry.capacity;
  entry.is_known = is_known == 1;
  entry.is_new = !before;
  entry.has_moved = has_moved == 1;
  return true;
}

// Gives the agents their numbers and endpoints, and appends the ids of those that have moved. An agent that is listed
// twice counts once. False with a Python error set.
bool enter_agents(const BalancerObject& self, const std::vector<Entry>& entries, std::vector<Balancer::Listed>& listed,
                  PyObject* moved) {
  std::vector<bool> is_listed(self.state->agent_ids.size() + entries.size());
  for (const Entry& entry : entries) {
    const std::optional<Balancer::AgentId> agent = agent_number(self, entry.id.get());
    if (!agent) {
      return false;
    }
    if (is_listed.at(*agent)) {
      continue;
    }
    is_listed[*agent] = true;
    listed.push_back({*agent, entry.capacity, entry.is_known});
    if ((entry.is_new || entry.has_moved) && PyDict_SetItem(self.endpoints, entry.id.get(), entry.endpoint.get()) < 0) {
      return false;
    }
    if (entry.has_moved) {
      self.state->core.renew_agent(*agent);
      if (PyList_Append(moved, entry.id.get()) < 0) {
        return false;
      }
    }
  }
  return true;
}

}  // namespace

std::optional<Balancer::Hash> hash_of(PyObject* text) {
  if (!PyUnicode_Check(text)) {
    return std::nullopt;
  }
  const Ref bytes = Ref::steal(PyUnicode_AsEncodedString(text, nullptr, "surrogatepass"));
  if (!bytes) {
    return std::nullopt;
  }
  return Balancer::hash_of({PyBytes_AS_STRING(bytes.get()), static_cast<std::size_t>(PyBytes_GET_SIZE(bytes.get()))});
}

std::optional<Balancer::AgentId> agent_number(const BalancerObject& self, PyObject* id) {
  if (const auto known = number_in(self.agents, id); known || PyErr_Occurred() != nullptr) [[likely]] {
    return known;
  }
  // A custom registry may have numbers for ids, and Python's hash of those is the same in every process.
  const std::optional<Balancer::Hash> name =
      PyUnicode_Check(id) ? hash_of(id) : static_cast<Balancer::Hash>(PyObject_Hash(id));
  if (!name) {
    return std::nullopt;
  }
  const Balancer::AgentId number = self.state->core.add_agent(*name);
  std::vector<Ref>& ids = self.state->agent_ids;
  ids.resize(std::max<std::size_t>(ids.size(), number + 1));
  ids[number] = Ref::share(id);
  return store_number(self.agents, id, number) ? std::optional(number) : std::nullopt;
}

std::optional<Balancer::FleetId> fleet_number(const BalancerObject& self, PyObject* capability) {
  if (const auto known = number_in(self.fleets, capability); known || PyErr_Occurred() != nullptr) {
    return known;
  }
  PyObject *oldest = nullptr, *number = nullptr;
  if (Py_ssize_t position = 0;
      PyDict_GET_SIZE(self.fleets) >= kMaxFleets && next_item(self.fleets, position, oldest, number)) {
    remove_fleet(self, Ref::share(oldest).get());
  }
  // Drawn here and not for the router, which the workers of a server may inherit from one process.
  const Result<crypto::HashKey> seed = crypto::random_hash_key();
  if (!seed) {
    raise(seed.error());
    return std::nullopt;
  }
  const Balancer::FleetId fleet = self.state->core.add_fleet(seed->first);
  return store_number(self.fleets, capability, fleet) ? std::optional(fleet) : std::nullopt;
}

void remove_unused_agents(const BalancerObject& self) {
  BalancerObject::State& state = *self.state;
  if (PyDict_GET_SIZE(self.agents) < std::max(kMinAgentsForRemoval, state.remove_agents_at)) [[likely]] {
    return;
  }
  for (const Balancer::AgentId number : state.core.remove_unused_agents()) {
    const Ref id = std::exchange(state.agent_ids[number], Ref());
    if (PyDict_Pop(self.agents, id.get(), nullptr) < 0 || PyDict_Pop(self.endpoints, id.get(), nullptr) < 0) {
      PyErr_Clear();
    }
  }
  state.remove_agents_at = 2 * PyDict_GET_SIZE(self.agents);
}

void remove_fleet_if_unused(const BalancerObject& self, PyObject* capability) {
  if (const auto fleet = number_in(self.fleets, capability); fleet && self.state->core.size(*fleet) == 0) {
    remove_fleet(self, capability);
  }
}

PyObject* set_members(PyObject* object, PyObject* const* arguments, Py_ssize_t count) {
  const BalancerObject& self = as_balancer(object);
  const auto [capability, agents, local, known, capacities] = unpack<5>(arguments, count);
  if (!check_count("set_members", count, 5, 5)) {
    return nullptr;
  }
  if (!PyList_Check(agents) || !PyDict_Check(local)) {
    return PyErr_Format(PyExc_TypeError, "set_members() takes a list and a dict, not %T and %T", agents, local);
  }
  // Reading a registry's agents may run any Python code, so it is done before they get numbers.
  std::vector<Entry> entries;
  entries.reserve(static_cast<std::size_t>(PyList_GET_SIZE(agents)));
  for (Py_ssize_t i = 0; i < PyList_GET_SIZE(agents); ++i) {
    if (!read_entry(self, {agents, local, known, capacities}, i, entries.emplace_back())) {
      return nullptr;
    }
  }
  std::vector<Balancer::Listed> listed;
  listed.reserve(entries.size());
  Ref moved = Ref::steal(PyList_New(0));
  if (!moved || !enter_agents(self, entries, listed, moved.get())) {
    return nullptr;
  }
  const auto fleet = listed.empty() ? number_in(self.fleets, capability) : fleet_number(self, capability);
  if (PyErr_Occurred() != nullptr) {
    return nullptr;
  }
  const bool has_changed = fleet && self.state->core.set_members(*fleet, listed);
  remove_unused_agents(self);
  serve_waiters(self);
  remove_fleet_if_unused(self, capability);
  if (PyErr_Occurred() != nullptr) {
    return nullptr;
  }
  return has_changed || PyList_GET_SIZE(moved.get()) != 0 ? moved.release() : Py_NewRef(Py_None);
}

// A stamp is the tuple (expires_at, probes). Each probe is a function and the result that it had for the listing.
int is_listing_current(PyObject* balancer, PyObject* capability, double now) {
  const Ref stamp = Ref::share(PyDict_GetItemWithError(as_balancer(balancer).stamps, capability));
  if (!stamp) {
    return PyErr_Occurred() != nullptr ? -1 : 0;
  }
  PyObject* const probes = PyTuple_GET_ITEM(stamp.get(), 1);
  int holds = now < PyFloat_AS_DOUBLE(PyTuple_GET_ITEM(stamp.get(), 0)) ? 1 : 0;
  for (Py_ssize_t i = 0; holds == 1 && i < PyTuple_GET_SIZE(probes); ++i) {
    PyObject* const probe = PyTuple_GET_ITEM(probes, i);
    const Ref result = Ref::steal(PyObject_CallNoArgs(PyTuple_GET_ITEM(probe, 0)));
    holds = result ? PyObject_RichCompareBool(result.get(), PyTuple_GET_ITEM(probe, 1), Py_EQ) : -1;
  }
  return holds;
}

PyObject* is_current(PyObject* object, PyObject* const* arguments, Py_ssize_t count) {
  const auto [capability, given_now] = unpack<2>(arguments, count);
  const double now = check_count("is_current", count, 2, 2) ? PyFloat_AsDouble(given_now) : 0.0;
  const int holds = PyErr_Occurred() == nullptr ? is_listing_current(object, capability, now) : -1;
  return holds >= 0 ? PyBool_FromLong(holds) : nullptr;
}

}  // namespace peercore::bindings
