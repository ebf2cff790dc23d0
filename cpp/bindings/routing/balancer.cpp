// peercore._core.Balancer: the core's balancer with Python's ids, and with a future for each call in its lines.

#include "routing/balancer.hpp"

#include <algorithm>
#include <array>
#include <cstddef>
#include <optional>
#include <unordered_map>
#include <vector>

#include "base/dict_items.hpp"
#include "base/key.hpp"
#include "base/registration.hpp"
#include "peercore/crypto/random.hpp"
#include "peercore/routing/balancer.hpp"

namespace peercore::bindings {
namespace {

using routing::Balancer;

constexpr Py_ssize_t kMaxFleets = 10'000;
// Unused agents are removed whenever the table has doubled, so that a direct send need not add and remove its agent.
constexpr Py_ssize_t kMinAgentsForRemoval = 1024;

PyObject* entity_id_name_ = nullptr;
PyObject* set_result_name_ = nullptr;

struct Waiter {
  Balancer::FleetId fleet;
  Ref future;
};

struct BalancerState {
  Balancer core;
  std::vector<Ref> agent_ids;                            // by the core's number
  std::unordered_map<Balancer::Number, Waiter> waiters;  // by place; exactly the calls in the core's lines
  Py_ssize_t remove_agents_at = kMinAgentsForRemoval;
};

struct BalancerObject {
  PyObject_HEAD
  PyObject* agents;  // dict: agent id -> the core's number
  PyObject* fleets;  // dict: capability -> the core's number, the oldest first
  BalancerState* state;

  auto references() noexcept { return std::array{&agents, &fleets}; }
  bool init() {
    state = new BalancerState;
    agents = PyDict_New();
    fleets = PyDict_New();
    return agents != nullptr && fleets != nullptr;
  }
  int traverse(visitproc visit, void* arg) const {
    if (state != nullptr) {
      for (const auto& [place, waiter] : state->waiters) {
        Py_VISIT(waiter.future.get());
      }
    }
    return 0;
  }
  // A future breaks its own cycles, and a call that the collector closes still ends its send here.
  void clear() {}
  void destroy() const { delete state; }
};

BalancerObject& as_balancer(PyObject* object) noexcept { return *reinterpret_cast<BalancerObject*>(object); }

// ---- ids and numbers

// Nothing for an unknown key, and with a Python error set for an unhashable one.
std::optional<std::uint32_t> number_in(PyObject* table, PyObject* key) {
  PyObject* const number = PyDict_GetItemWithError(table, key);
  return number != nullptr ? std::optional(static_cast<std::uint32_t>(PyLong_AsLong(number))) : std::nullopt;
}

bool store_number(PyObject* table, PyObject* key, std::uint32_t number) {
  const Ref value = Ref::steal(PyLong_FromUInt32(number));
  return value && PyDict_SetItem(table, key, value.get()) == 0;
}

// Of a str in UTF-8, with any lone surrogates. Nothing for another object, or with a Python error set.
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

// Adds the agent if it is new. Nothing with a Python error set.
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

void remove_unused_agents(const BalancerObject& self) {
  BalancerState& state = *self.state;
  if (PyDict_GET_SIZE(self.agents) < state.remove_agents_at) [[likely]] {
    return;
  }
  for (const Balancer::AgentId number : state.core.remove_unused_agents()) {
    if (const Ref id = std::exchange(state.agent_ids[number], Ref()); PyDict_Pop(self.agents, id.get(), nullptr) < 0) {
      PyErr_Clear();
    }
  }
  state.remove_agents_at = std::max(kMinAgentsForRemoval, 2 * PyDict_GET_SIZE(self.agents));
}

// Reads the sorted numbers of those of the `ids` that are known. False with a Python error set.
bool read_agents(const BalancerObject& self, PyObject* ids, std::vector<Balancer::AgentId>& numbers) {
  const Ref all = Ref::steal(PySequence_Tuple(ids));
  for (Py_ssize_t i = 0; all && i < PyTuple_GET_SIZE(all.get()) && PyErr_Occurred() == nullptr; ++i) {
    if (const auto number = number_in(self.agents, PyTuple_GET_ITEM(all.get(), i))) {
      numbers.push_back(*number);
    }
  }
  std::ranges::sort(numbers);
  return PyErr_Occurred() == nullptr;
}

// The tuple (agent id, position in the listing, number). Null with a Python error set.
PyObject* tuple_of(const BalancerObject& self, const Balancer::Send& send) {
  const Ref position = Ref::steal(PyLong_FromUInt32(send.position));
  const Ref number = Ref::steal(PyLong_FromUInt64(send.number));
  const std::array items{self.state->agent_ids[send.agent].get(), position.get(), number.get()};
  return position && number ? PyTuple_FromArray(items.data(), items.size()) : nullptr;
}

// Completes the futures of the calls that need not wait any longer. No Python error may be set.
void serve_line(const BalancerObject& self) {
  BalancerState& state = *self.state;
  while (const std::optional<Balancer::Grant> grant = state.waiters.empty() ? std::nullopt : state.core.next_grant()) {
    const Ref future = std::move(state.waiters.extract(grant->place).mapped().future);
    const Ref result = grant->send ? Ref::steal(tuple_of(self, *grant->send)) : Ref::share(Py_None);
    if (!result || !Ref::steal(PyObject_CallMethodOneArg(future.get(), set_result_name_, result.get()))) {
      PyErr_Clear();  // the call was cancelled, or its loop is closed
      if (grant->send) {
        state.core.end_send(grant->send->agent, false);
      }
    }
  }
}

// The result of a method that may have given an agent room. Null if a Python error is set.
PyObject* after_change(const BalancerObject& self) {
  if (PyErr_Occurred() != nullptr) {
    return nullptr;
  }
  serve_line(self);
  Py_RETURN_NONE;
}

// ---- fleets

// Unless calls wait in its line.
void remove_fleet(const BalancerObject& self, PyObject* capability) {
  if (const auto fleet = number_in(self.fleets, capability); fleet && !self.state->core.has_line(*fleet)) {
    if (PyDict_DelItem(self.fleets, capability) == 0) {
      self.state->core.remove_fleet(*fleet);
    }
  }
}

// Nothing with a Python error set.
std::optional<Balancer::FleetId> add_fleet(const BalancerObject& self, PyObject* capability) {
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

struct ListedId {
  Ref id;
  bool is_local;
  bool is_known;
};

// Reading a registry's agents may run any Python code, so it is done before they get numbers.
bool read_listing(PyObject* agents, PyObject* local, PyObject* known, std::vector<ListedId>& listed) {
  listed.reserve(static_cast<std::size_t>(PyList_GET_SIZE(agents)));
  for (Py_ssize_t i = 0; i < PyList_GET_SIZE(agents); ++i) {
    Ref id = Ref::steal(PyObject_GetAttr(Ref::share(PyList_GET_ITEM(agents, i)).get(), entity_id_name_));
    const int is_local = !id ? -1 : PyDict_GET_SIZE(local) == 0 ? 0 : PyDict_Contains(local, id.get());
    const int is_known = is_local != 0 ? is_local : known == Py_None ? 1 : PySequence_Contains(known, id.get());
    if (is_known < 0) {
      return false;
    }
    listed.push_back({std::move(id), is_local == 1, is_known == 1});
  }
  return true;
}

PyObject* set_members(PyObject* object, PyObject* const* arguments, Py_ssize_t count) {
  const BalancerObject& self = as_balancer(object);
  const auto [capability, agents, local, known, given_capacity] = unpack<5>(arguments, count);
  std::uint32_t capacity = 0;
  if (!check_count("set_members", count, 5, 5) || PyLong_AsUInt32(given_capacity, &capacity) < 0) {
    return nullptr;
  }
  if (!PyList_Check(agents) || !PyDict_Check(local)) {
    return PyErr_Format(PyExc_TypeError, "set_members() takes a list and a dict, not %T and %T", agents, local);
  }
  std::vector<ListedId> listed;
  if (!read_listing(agents, local, known, listed)) {
    return nullptr;
  }
  remove_unused_agents(self);
  std::vector<Balancer::Listed> listing;
  listing.reserve(listed.size());
  for (const ListedId& each : listed) {
    const std::optional<Balancer::AgentId> agent = agent_number(self, each.id.get());
    if (!agent) {
      return nullptr;
    }
    listing.push_back({*agent, each.is_local || capacity == 0 ? Balancer::kUnlimited : capacity, each.is_known});
  }
  std::optional<Balancer::FleetId> fleet = number_in(self.fleets, capability);
  if (!fleet && !listing.empty() && PyErr_Occurred() == nullptr) {
    fleet = add_fleet(self, capability);
  }
  if (fleet) {
    self.state->core.set_members(*fleet, listing);
    serve_line(self);
    if (listing.empty()) {
      remove_fleet(self, capability);
    }
  }
  return PyErr_Occurred() == nullptr ? Py_NewRef(Py_None) : nullptr;
}

PyObject* fleet_size(PyObject* object, PyObject* capability) {
  const BalancerObject& self = as_balancer(object);
  const auto fleet = number_in(self.fleets, capability);
  return PyErr_Occurred() == nullptr ? PyLong_FromSize_t(fleet ? self.state->core.size(*fleet) : 0) : nullptr;
}

PyObject* has_idle(PyObject* object, PyObject* capability) {
  const BalancerObject& self = as_balancer(object);
  const auto fleet = number_in(self.fleets, capability);
  return PyErr_Occurred() == nullptr ? PyBool_FromLong(fleet && self.state->core.has_idle(*fleet) ? 1 : 0) : nullptr;
}

PyObject* is_member(PyObject* object, PyObject* arguments) {
  const BalancerObject& self = as_balancer(object);
  PyObject *capability = nullptr, *id = nullptr;
  if (PyArg_ParseTuple(arguments, "OO:is_member", &capability, &id) == 0) {
    return nullptr;
  }
  const auto fleet = number_in(self.fleets, capability);
  const auto agent = fleet ? number_in(self.agents, id) : std::nullopt;
  const bool found = agent && self.state->core.is_member(*fleet, *agent);
  return PyErr_Occurred() == nullptr ? PyBool_FromLong(found ? 1 : 0) : nullptr;
}

// ---- choosing and waiting

PyObject* advance(PyObject* object, PyObject* now) {
  const double seconds = PyFloat_AsDouble(now);
  if (PyErr_Occurred() == nullptr) {
    as_balancer(object).state->core.advance(Seconds{seconds});
  }
  return after_change(as_balancer(object));
}

PyObject* next_expiry(PyObject* object, PyObject* /*unused*/) {
  const std::optional<Seconds> expiry = as_balancer(object).state->core.next_expiry();
  return PyFloat_FromDouble(expiry ? expiry->count() : Py_INFINITY);
}

PyObject* choose(PyObject* object, PyObject* const* arguments, Py_ssize_t count) {
  const BalancerObject& self = as_balancer(object);
  const auto [capability, policy, now, key, tried_ids, trusted_ids] = unpack<6>(arguments, count);
  if (!check_count("choose", count, 6, 6) || !Ref::steal(advance(object, now))) {
    return nullptr;
  }
  const bool is_retry = tried_ids != Py_None;
  const bool is_last = trusted_ids != Py_None;
  std::vector<Balancer::AgentId> tried;
  std::vector<Balancer::AgentId> trusted;
  if ((is_retry && !read_agents(self, tried_ids, tried)) || (is_last && !read_agents(self, trusted_ids, trusted))) {
    return nullptr;
  }
  const std::optional<Balancer::Hash> affinity = hash_of(key);
  const auto fleet = number_in(self.fleets, capability);
  const auto kind = static_cast<Balancer::Policy>(PyLong_AsInt(policy));
  if (PyErr_Occurred() != nullptr) {
    return nullptr;
  }
  Balancer& core = self.state->core;
  const Balancer::Choice choice =
      fleet ? core.choose(*fleet, {kind, is_retry, tried, is_last, trusted, affinity}) : Balancer::Choice{};
  if (!choice.send) {
    return PyBool_FromLong(choice.should_wait ? 1 : 0);
  }
  PyObject* const send = tuple_of(self, *choice.send);
  if (send == nullptr) {
    core.end_send(choice.send->agent, false);
  }
  return send;
}

PyObject* next_number(PyObject* object, PyObject* /*unused*/) {
  return PyLong_FromUInt64(as_balancer(object).state->core.next_number());
}

PyObject* join(PyObject* object, PyObject* arguments) {
  const BalancerObject& self = as_balancer(object);
  PyObject *capability = nullptr, *key = nullptr, *future = nullptr;
  unsigned long long place = 0;
  const bool parsed = PyArg_ParseTuple(arguments, "OKOO:join", &capability, &place, &key, &future) != 0;
  const std::optional<Balancer::Hash> affinity = parsed ? hash_of(key) : std::nullopt;
  if (PyErr_Occurred() != nullptr) {
    return nullptr;
  }
  const auto fleet = number_in(self.fleets, capability);
  if (!fleet || !self.state->waiters.try_emplace(place, *fleet, Ref::share(future)).second) {
    return PyErr_Format(PyExc_ValueError, "the place %llu in the line of %R is not available", place, capability);
  }
  self.state->core.join(*fleet, place, affinity);
  return after_change(self);
}

PyObject* leave(PyObject* object, PyObject* place) {
  BalancerState& state = *as_balancer(object).state;
  Balancer::Number number = 0;
  if (PyLong_AsUInt64(place, &number) < 0) {
    return nullptr;
  }
  if (const auto waiter = state.waiters.extract(number)) {
    state.core.leave(waiter.mapped().fleet, number);
  }
  Py_RETURN_NONE;
}

// ---- outcomes. Each is of a running send, so its agent has a number.

PyObject* end_send(PyObject* object, PyObject* const* arguments, Py_ssize_t count) {
  const BalancerObject& self = as_balancer(object);
  const auto [id, succeeded] = unpack<2>(arguments, count);
  if (const auto agent = check_count("end_send", count, 2, 2) ? number_in(self.agents, id) : std::nullopt) {
    self.state->core.end_send(*agent, succeeded == Py_True);
  }
  return after_change(self);
}

PyObject* refuse(PyObject* object, PyObject* arguments) {
  const BalancerObject& self = as_balancer(object);
  PyObject* id = nullptr;
  unsigned long long number = 0;
  double until = 0.0;
  const bool parsed = PyArg_ParseTuple(arguments, "OKd:refuse", &id, &number, &until) != 0;
  if (const auto agent = parsed ? number_in(self.agents, id) : std::nullopt) {
    self.state->core.refuse(*agent, number, Seconds{until});
  }
  return after_change(self);
}

template <void (Balancer::*Set)(Balancer::AgentId, Seconds)>
PyObject* set_deadline(PyObject* object, PyObject* arguments) {
  const BalancerObject& self = as_balancer(object);
  PyObject* id = nullptr;
  double until = 0.0;
  if (const auto agent =
          PyArg_ParseTuple(arguments, "Od", &id, &until) != 0 ? number_in(self.agents, id) : std::nullopt) {
    (self.state->core.*Set)(*agent, Seconds{until});
  }
  return after_change(self);
}

PyObject* eject(PyObject* object, PyObject* arguments) {
  const BalancerObject& self = as_balancer(object);
  PyObject *capability = nullptr, *id = nullptr;
  double until = 0.0;
  const bool parsed = PyArg_ParseTuple(arguments, "OOd:eject", &capability, &id, &until) != 0;
  const auto fleet = parsed ? number_in(self.fleets, capability) : std::nullopt;
  if (const auto agent = fleet ? number_in(self.agents, id) : std::nullopt) {
    self.state->core.eject(*fleet, *agent, Seconds{until});
  }
  return after_change(self);
}

PyMethodDef methods[] = {
    {"set_members", method(Guarded<set_members>::call), METH_FASTCALL,
     "set_members(capability, agents, local, known, capacity): take over a registry's listing."},
    {"size", fleet_size, METH_O, "size(capability): the number of members."},
    {"has_idle", has_idle, METH_O, "has_idle(capability): whether a healthy member has no running send."},
    {"is_member", is_member, METH_VARARGS, "is_member(capability, agent)."},
    {"advance", Guarded<advance>::call, METH_O, "advance(now): end what has expired."},
    {"next_expiry", next_expiry, METH_NOARGS, "Return when `advance` will next change something, or infinity."},
    {"choose", method(Guarded<choose>::call), METH_FASTCALL,
     "choose(capability, policy, now, key, tried, trusted): begin a send, or else return whether to wait for one."},
    {"next_number", next_number, METH_NOARGS, "Return a place in line, behind all earlier calls."},
    {"join", Guarded<join>::call, METH_VARARGS,
     "join(capability, place, key, future): the future gets a send, or None if the call should choose again."},
    {"leave", leave, METH_O, "leave(place): remove a call from its line, if it is still there."},
    {"end_send", method(Guarded<end_send>::call), METH_FASTCALL, "end_send(agent, succeeded)."},
    {"refuse", Guarded<refuse>::call, METH_VARARGS, "refuse(agent, number, until): limit it to its other sends."},
    {"suspect", Guarded<set_deadline<&Balancer::suspect>>::call, METH_VARARGS, "suspect(agent, until)."},
    {"block", Guarded<set_deadline<&Balancer::block>>::call, METH_VARARGS, "block(agent, until)."},
    {"eject", Guarded<eject>::call, METH_VARARGS, "eject(capability, agent, until)."}};

}  // namespace

PyObject* new_balancer() { return new_object<BalancerObject>(python_type<BalancerObject>, nullptr, nullptr); }

bool begin_direct_send(PyObject* balancer, PyObject* agent) noexcept {
  const BalancerObject& self = as_balancer(balancer);
  if (!KeyRing::is_text(agent)) {
    return false;
  }
  try {
    remove_unused_agents(self);
    const Ref id = Ref::steal(PyUnicode_FromObject(agent));  // an instance of a subclass may refer to anything
    if (const auto number = id ? agent_number(self, id.get()) : std::nullopt) {
      self.state->core.begin_send(*number);
      return true;
    }
    PyErr_Clear();
  } catch (const std::bad_alloc&) {
  }
  return false;
}

void end_counted_send(PyObject* balancer, PyObject* agent, bool succeeded) noexcept {
  const SavedError saved;
  const std::array arguments{agent, succeeded ? Py_True : Py_False};
  Py_XDECREF(Guarded<end_send>::call(balancer, arguments.data(), arguments.size()));
}

bool register_balancer(PyObject* module) {
  entity_id_name_ = PyUnicode_InternFromString("entity_id");
  set_result_name_ = PyUnicode_InternFromString("set_result");
  return PyModule_AddIntConstant(module, "MAX_ROTATION", Balancer::kMaxRotation) == 0 &&
         add_type<BalancerObject>(module, {.name = "peercore._core.Balancer",
                                           .doc = "Which agent gets each job of a router. See routing/balancer.hpp.",
                                           .flags = Py_TPFLAGS_DISALLOW_INSTANTIATION,
                                           .methods = methods});
}

}  // namespace peercore::bindings
