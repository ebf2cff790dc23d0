// peercore._core.Balancer: choosing, waiting and the outcomes of sends. listing.cpp has its agents and fleets.

#include "routing/balancer.hpp"

#include <algorithm>
#include <cstddef>
#include <utility>

#include "base/key.hpp"
#include "base/registration.hpp"
#include "routing/balancer_object.hpp"
#include "routing/send.hpp"

namespace peercore::bindings {
namespace {

using routing::Balancer;

PyObject* set_result_name_ = nullptr;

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

// The owner of a send that the core has begun. Null with a Python error set, and the send has ended then.
Ref owner_of(const BalancerObject& self, PyObject* capability, const Balancer::Send& send, double now) {
  PyObject* const agent = self.state->agent_ids[send.agent].get();
  PyObject* const endpoint = PyDict_GetItem(self.endpoints, agent);
  Ref owner = new_send({.balancer = const_cast<PyObject*>(&self.ob_base),
                        .capability = capability,
                        .agent = agent,
                        .endpoint = endpoint != nullptr ? endpoint : Py_None,
                        .number = send.number,
                        .began_at = now});
  if (!owner) {
    self.state->core.end_send(send.agent, false);
  }
  return owner;
}

// False if the call was cancelled, or its loop is closed.
bool wake(const BalancerObject::Waiter& waiter, PyObject* result) {
  const Ref done = Ref::steal(PyObject_CallMethodOneArg(waiter.future.get(), set_result_name_, result));
  PyErr_Clear();
  return static_cast<bool>(done);
}

// The result of a method that may have given an agent room. Null if a Python error is set.
PyObject* after_change(const BalancerObject& self) {
  if (PyErr_Occurred() != nullptr) {
    return nullptr;
  }
  serve_waiters(self);
  Py_RETURN_NONE;
}

// ---- queries

// An unknown capability has an empty fleet.
template <auto Query>
PyObject* ask_fleet(PyObject* object, PyObject* capability) {
  const BalancerObject& self = as_balancer(object);
  const auto fleet = number_in(self.fleets, capability);
  return PyErr_Occurred() == nullptr ? PyLong_FromSize_t(fleet ? (self.state->core.*Query)(*fleet) : 0) : nullptr;
}

PyObject* has_prospect(PyObject* object, PyObject* capability) {
  const BalancerObject& self = as_balancer(object);
  const auto fleet = number_in(self.fleets, capability);
  const bool found = fleet && self.state->core.has_prospect(*fleet);
  return PyErr_Occurred() == nullptr ? PyBool_FromLong(found ? 1 : 0) : nullptr;
}

struct MemberId {
  Balancer::FleetId fleet;
  Balancer::AgentId agent;
};

// Nothing if either is unknown, or with a Python error set.
std::optional<MemberId> numbers_of(const BalancerObject& self, PyObject* capability, PyObject* id) noexcept {
  const auto fleet = number_in(self.fleets, capability);
  const auto agent = fleet ? number_in(self.agents, id) : std::nullopt;
  return agent ? std::optional(MemberId{*fleet, *agent}) : std::nullopt;
}

// False if the capability or the agent is unknown.
template <auto Question>
PyObject* ask_member(PyObject* object, PyObject* arguments) {
  const BalancerObject& self = as_balancer(object);
  PyObject *capability = nullptr, *id = nullptr;
  const bool parsed = PyArg_ParseTuple(arguments, "OO", &capability, &id) != 0;
  const auto member = parsed ? numbers_of(self, capability, id) : std::nullopt;
  const bool found = member && (self.state->core.*Question)(member->fleet, member->agent);
  return PyErr_Occurred() == nullptr ? PyBool_FromLong(found ? 1 : 0) : nullptr;
}

PyObject* get_pending_offer(PyObject* object, void* /*unused*/) {
  return PyBool_FromLong(has_pending_offer(object) ? 1 : 0);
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

PyObject* choose(PyObject* object, PyObject* arguments) {
  const BalancerObject& self = as_balancer(object);
  PyObject *capability = nullptr, *key = nullptr, *tried_ids = nullptr, *trusted_ids = nullptr;
  int policy = 0, outlasts_outage = 0;
  double now = 0.0;
  if (PyArg_ParseTuple(arguments, "OidOpOO:choose", &capability, &policy, &now, &key, &outlasts_outage, &tried_ids,
                       &trusted_ids) == 0) {
    return nullptr;
  }
  const bool is_retry = tried_ids != Py_None;
  const bool is_last = trusted_ids != Py_None;
  std::vector<Balancer::AgentId> tried;
  std::vector<Balancer::AgentId> trusted;
  if ((is_retry && !read_agents(self, tried_ids, tried)) || (is_last && !read_agents(self, trusted_ids, trusted))) {
    return nullptr;
  }
  const Balancer::Request request{.policy = static_cast<Balancer::Policy>(policy),
                                  .is_retry = is_retry,
                                  .tried = tried,
                                  .is_last = is_last,
                                  .trusted = trusted,
                                  .outlasts_outage = outlasts_outage != 0};
  return choose_agent(object, capability, request, key, now).release();
}

PyObject* next_number(PyObject* object, PyObject* /*unused*/) {
  return PyLong_FromUInt64(as_balancer(object).state->core.next_number());
}

PyObject* join(PyObject* object, PyObject* arguments) {
  const BalancerObject& self = as_balancer(object);
  PyObject *capability = nullptr, *key = nullptr, *throttlers = nullptr, *future = nullptr;
  long long priority = 0;
  unsigned long long number = 0;
  int outlasts_outage = 0, takes_offers = 0;
  if (PyArg_ParseTuple(arguments, "O(LKOpOp)O:join", &capability, &priority, &number, &key, &outlasts_outage,
                       &throttlers, &takes_offers, &future) == 0) {
    return nullptr;
  }
  Balancer::Waiter waiter{
      .affinity = hash_of(key), .outlasts_outage = outlasts_outage != 0, .takes_offers = takes_offers != 0};
  const bool is_read = PyErr_Occurred() == nullptr && read_agents(self, throttlers, waiter.throttlers);
  const auto fleet = is_read ? fleet_number(self, capability) : std::nullopt;
  if (!fleet) {
    return nullptr;
  }
  const Balancer::Place place{priority, number};
  if (!self.state->waiters.try_emplace(number, *fleet, place, Ref::share(capability), Ref::share(future)).second) {
    return PyErr_Format(PyExc_ValueError, "the call with the number %llu is waiting already", number);
  }
  self.state->core.join(*fleet, place, std::move(waiter));
  return after_change(self);
}

PyObject* leave(PyObject* object, PyObject* arguments) {
  const BalancerObject& self = as_balancer(object);
  PyObject* capability = nullptr;
  unsigned long long number = 0;
  if (PyArg_ParseTuple(arguments, "OK:leave", &capability, &number) == 0) {
    return nullptr;
  }
  self.state->pending_offers.erase(number);
  if (const auto waiter = self.state->waiters.extract(number)) {
    self.state->core.leave(waiter.mapped().fleet, waiter.mapped().place);
  }
  remove_fleet_if_unused(self, capability);
  return after_change(self);  // the next job aside may have other throttlers
}

PyObject* dismiss_all(PyObject* object, PyObject* /*unused*/) {
  BalancerObject::State& state = *as_balancer(object).state;
  const auto waiters = std::exchange(state.waiters, {});
  for (const auto& [number, waiter] : waiters) {
    state.core.leave(waiter.fleet, waiter.place);
  }
  for (const auto& [number, waiter] : waiters) {
    wake(waiter, Py_None);
  }
  Py_RETURN_NONE;
}

// ---- outcomes. Each is of a running send, so its agent has a number.

PyObject* end_send(PyObject* object, PyObject* id, bool succeeded) {
  const BalancerObject& self = as_balancer(object);
  if (const auto agent = number_in(self.agents, id)) {
    self.state->core.end_send(*agent, succeeded);
  }
  return after_change(self);
}

PyObject* has_succeeded_since(PyObject* object, PyObject* arguments) {
  const BalancerObject& self = as_balancer(object);
  PyObject* id = nullptr;
  unsigned long long number = 0;
  const bool parsed = PyArg_ParseTuple(arguments, "OK:has_succeeded_since", &id, &number) != 0;
  const auto agent = parsed ? number_in(self.agents, id) : std::nullopt;
  const bool found = agent && self.state->core.has_succeeded_since(*agent, number);
  return PyErr_Occurred() == nullptr ? PyBool_FromLong(found ? 1 : 0) : nullptr;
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
  if (const auto member = parsed ? numbers_of(self, capability, id) : std::nullopt) {
    self.state->core.eject(member->fleet, member->agent, Seconds{until});
  }
  return after_change(self);
}

PyObject* set_has_errors(PyObject* object, PyObject* arguments) {
  const BalancerObject& self = as_balancer(object);
  PyObject *capability = nullptr, *id = nullptr;
  int has_errors = 0;
  const bool parsed = PyArg_ParseTuple(arguments, "OOp:set_has_errors", &capability, &id, &has_errors) != 0;
  if (const auto member = parsed ? numbers_of(self, capability, id) : std::nullopt) {
    self.state->core.set_has_errors(member->fleet, member->agent, has_errors != 0);
  }
  return PyErr_Occurred() == nullptr ? Py_NewRef(Py_None) : nullptr;
}

// _core.pyi describes them.
PyMethodDef methods[] = {{"set_members", method(Guarded<set_members>::call), METH_FASTCALL, nullptr},
                         {"is_current", method(is_current), METH_FASTCALL, nullptr},
                         {"size", ask_fleet<&Balancer::size>, METH_O, nullptr},
                         {"count_ejected", ask_fleet<&Balancer::count_ejected>, METH_O, nullptr},
                         {"has_prospect", has_prospect, METH_O, nullptr},
                         {"is_member", ask_member<&Balancer::is_member>, METH_VARARGS, nullptr},
                         {"has_substitute", ask_member<&Balancer::has_substitute>, METH_VARARGS, nullptr},
                         {"advance", Guarded<advance>::call, METH_O, nullptr},
                         {"next_expiry", next_expiry, METH_NOARGS, nullptr},
                         {"choose", Guarded<choose>::call, METH_VARARGS, nullptr},
                         {"next_number", next_number, METH_NOARGS, nullptr},
                         {"join", Guarded<join>::call, METH_VARARGS, nullptr},
                         {"leave", Guarded<leave>::call, METH_VARARGS, nullptr},
                         {"dismiss_all", dismiss_all, METH_NOARGS, nullptr},
                         {"has_succeeded_since", has_succeeded_since, METH_VARARGS, nullptr},
                         {"refuse", Guarded<refuse>::call, METH_VARARGS, nullptr},
                         {"pause", Guarded<set_deadline<&Balancer::pause>>::call, METH_VARARGS, nullptr},
                         {"suspect", Guarded<set_deadline<&Balancer::suspect>>::call, METH_VARARGS, nullptr},
                         {"block", Guarded<set_deadline<&Balancer::block>>::call, METH_VARARGS, nullptr},
                         {"eject", Guarded<eject>::call, METH_VARARGS, nullptr},
                         {"set_has_errors", set_has_errors, METH_VARARGS, nullptr}};

PyMemberDef members[] = {{"endpoints", T_OBJECT_EX, offsetof(BalancerObject, endpoints), READONLY, nullptr},
                         {"stamps", T_OBJECT_EX, offsetof(BalancerObject, stamps), READONLY, nullptr}};

PyGetSetDef getters[] = {{"has_pending_offer", get_pending_offer, nullptr, nullptr, nullptr}};

}  // namespace

bool BalancerObject::init() {
  state = new State;
  return std::ranges::all_of(references(), [](PyObject** table) { return (*table = PyDict_New()) != nullptr; });
}

int BalancerObject::traverse(visitproc visit, void* arg) const {
  if (state != nullptr) {
    for (const auto& [number, waiter] : state->waiters) {
      Py_VISIT(waiter.future.get());
    }
  }
  return 0;
}

PyObject* new_balancer() { return new_object<BalancerObject>(python_type<BalancerObject>, nullptr, nullptr); }

void serve_waiters(const BalancerObject& self) {
  BalancerObject::State& state = *self.state;
  while (const std::optional<Balancer::Grant> grant = state.core.next_grant()) {
    const BalancerObject::Waiter waiter = std::move(state.waiters.extract(grant->place.number).mapped());
    const Ref send = grant->send ? owner_of(self, waiter.capability.get(), *grant->send, router_time()) : Ref();
    PyErr_Clear();  // without a send, the call chooses again
    if (wake(waiter, send ? send.get() : Py_None)) {
      if (grant->was_aside) {
        state.pending_offers.insert(grant->place.number);
      }
    } else if (send) {
      // Dropping it would serve the next waiter by a recursive call, and a whole backlog may have been cancelled.
      Py_CLEAR(as_send(send.get()).balancer);
      state.core.end_send(grant->send->agent, false);
    }
  }
}

bool has_pending_offer(PyObject* balancer) noexcept { return !as_balancer(balancer).state->pending_offers.empty(); }

Ref choose_agent(PyObject* balancer, PyObject* capability, Balancer::Request request, PyObject* key, double now) {
  const BalancerObject& self = as_balancer(balancer);
  self.state->core.advance(Seconds{now});
  serve_waiters(self);
  request.affinity = hash_of(key);
  const auto fleet = PyErr_Occurred() == nullptr ? number_in(self.fleets, capability) : std::nullopt;
  if (PyErr_Occurred() != nullptr) {
    return {};
  }
  const Balancer::Choice choice = fleet ? self.state->core.choose(*fleet, request) : Balancer::Choice{};
  return choice.send ? owner_of(self, capability, *choice.send, now)
                     : Ref::share(choice.should_wait ? Py_True : Py_False);
}

bool has_errors(PyObject* balancer, PyObject* capability, PyObject* agent) noexcept {
  const BalancerObject& self = as_balancer(balancer);
  const std::optional<MemberId> member = numbers_of(self, capability, agent);
  return member && self.state->core.has_errors(member->fleet, member->agent);
}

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
  Py_XDECREF(Guarded<end_send>::call(balancer, agent, succeeded));
}

bool register_balancer(PyObject* module) {
  set_result_name_ = PyUnicode_InternFromString("set_result");
  return PyModule_AddIntConstant(module, "MAX_THROTTLERS", Balancer::kMaxThrottlers) == 0 &&
         add_type<BalancerObject>(module, {.name = "peercore._core.Balancer",
                                           .doc = "Which agent gets each job of a router. See routing/balancer.hpp.",
                                           .flags = Py_TPFLAGS_DISALLOW_INSTANTIATION,
                                           .methods = methods,
                                           .members = members,
                                           .getters = getters}) &&
         register_send(module);
}

}  // namespace peercore::bindings
