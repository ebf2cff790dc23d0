// The calls of a ServiceRegistry that come with every request.
#include "registry/agent_store.hpp"

#include <algorithm>
#include <array>
#include <chrono>
#include <ctime>
#include <optional>

#include "base/datetime.hpp"
#include "base/errors.hpp"
#include "base/registration.hpp"
#include "peercore/base/platform/system.hpp"
#include "peercore/crypto/random.hpp"

namespace peercore::bindings {
namespace {

using registry::ChangeLog;
using registry::SaveDeadlines;

// How often a call looks whether a process that does not share the log has written the file.
constexpr std::chrono::milliseconds kFileInterval{100};
// Up to this many agents, a save is cheap, and heartbeats get no deadlines that would delay it.
constexpr Py_ssize_t kMaxAgentsWithoutDeadlines = 100;
// How long after a heartbeat's deadline a worker saves it for another one, which may have exited.
constexpr std::int64_t kTakeoverDelayUs = 2'000'000;

PyObject* catch_up_name_ = nullptr;
PyObject* capabilities_name_ = nullptr;
PyObject* endpoint_name_ = nullptr;
PyObject* last_heartbeat_name_ = nullptr;
PyObject* registered_at_name_ = nullptr;

AgentStore& as_store(PyObject* object) noexcept { return *reinterpret_cast<AgentStore*>(object); }

std::chrono::nanoseconds coarse_time() noexcept {
  timespec time{};
  ::clock_gettime(platform::coarse_monotonic_clock(), &time);
  return std::chrono::seconds(time.tv_sec) + std::chrono::nanoseconds(time.tv_nsec);
}

// Null with a Python error set.
Ref current_time(const AgentStore& self, ZonedTime& time) {
  Ref now = Ref::steal(PyObject_CallNoArgs(self.now));
  if (now && (!is_datetime(now.get()) || read_datetime(now.get(), time) != TimeRefusal::none)) {
    PyErr_Format(PyExc_TypeError, "the clock gave %R, which is no time with an offset", now.get());
    return {};
  }
  return now;
}

// -- the deadlines of heartbeats

// Nothing if the attribute is not an aware datetime: callers may assign any value.
std::optional<std::int64_t> time_attribute(PyObject* agent, PyObject* name) {
  const Ref value = Ref::steal(PyObject_GetAttr(agent, name));
  ZonedTime time;
  if (!value || !is_datetime(value.get()) || read_datetime(value.get(), time) != TimeRefusal::none) {
    PyErr_Clear();
    return std::nullopt;
  }
  return time.us;
}

// Call it while `agent` still has its previous heartbeat. `number` is kUntilCleared for a heartbeat of this worker.
void add_deadline(const AgentStore& self, PyObject* agent, std::int64_t time_us, SaveDeadlines::Number number) {
  if (PyDict_GET_SIZE(self.state->index.agents()) <= kMaxAgentsWithoutDeadlines) {
    return;
  }
  SaveDeadlines& deadlines = self.state->open_deadlines();
  if (deadlines.add_if_overdue(number, time_us)) {
    return;
  }
  const bool is_own = number == SaveDeadlines::kUntilCleared;
  const auto previous_us = time_attribute(agent, last_heartbeat_name_);
  if (!is_own && previous_us == time_us) {
    return;  // the log also returns some of this worker's heartbeats, which have their deadlines
  }
  const bool is_first = previous_us == time_attribute(agent, registered_at_name_);
  const std::int64_t wait_us = previous_us ? SaveDeadlines::max_wait_us(time_us - *previous_us, is_first) : 0;
  deadlines.add(number, time_us + wait_us + (is_own ? 0 : kTakeoverDelayUs), time_us);
}

// -- the log

bool apply_heartbeat(const AgentStore& self, const ChangeLog::Record& record) {
  const Ref id = Ref::steal(PyUnicode_DecodeUTF8(record.id.data(), std::ssize(record.id), "replace"));
  const std::int64_t time_us = std::clamp(record.value, kEarliestUs, kLatestUs);
  const Ref time = Ref::steal(make_datetime({time_us}));
  if (!id || !time || PyDict_SetItem(self.heard, id.get(), time.get()) < 0) {
    return false;
  }
  const Ref agent = Ref::share(PyDict_GetItemWithError(self.state->index.agents(), id.get()));
  if (!agent) {
    return PyErr_Occurred() == nullptr;
  }
  add_deadline(self, agent.get(), time_us, record.number);
  return PyObject_SetAttr(agent.get(), last_heartbeat_name_, time.get()) == 0;
}

bool read_new_records(const AgentStore& self) {
  if (!self.state->log || !self.state->log->has_news()) {
    return true;
  }
  std::string buffer;  // of this call, since an agent's `__setattr__` or a finalizer may read the log again
  for (const ChangeLog::Record& record : self.state->log->read(buffer)) {
    if (record.kind == ChangeLog::Kind::heartbeat) {
      if (!apply_heartbeat(self, record)) {
        PyErr_WriteUnraisable(nullptr);  // the other records were read too, and must not be lost
      }
      continue;
    }
    const Ref item = Ref::steal(Py_BuildValue(
        "iKLy#", static_cast<int>(record.kind), static_cast<unsigned long long>(record.number),
        static_cast<long long>(record.value), record.body.empty() ? "" : record.body.data(), std::ssize(record.body)));
    if (!item || PyList_Append(self.backlog, item.get()) < 0) {
      return false;
    }
  }
  return true;
}

// Brings the agents up to date, and waits until no other thread is changing them. The GIL then keeps the others out.
bool synchronize(PyObject* object) {
  AgentStore& self = as_store(object);
  const auto is_locked = [&] { return PyList_GET_SIZE(self.lock_entries) != 0; };
  if (self.follows != 0) {
    if (const auto now = coarse_time(); now >= self.state->next_file_check) {
      self.state->next_file_check = now + kFileInterval;
      self.file_is_due = 1;
    }
    if (!is_locked() && !read_new_records(self)) {
      return false;
    }
  }
  const bool is_behind = self.follows != 0 && (self.file_is_due != 0 || PyList_GET_SIZE(self.backlog) != 0);
  for (bool again = is_behind || is_locked(); again;) {
    const Ref may_be_others = Ref::steal(PyObject_CallMethodNoArgs(object, catch_up_name_));
    if (!may_be_others) {
      return false;
    }
    again = may_be_others.get() == Py_True && is_locked();
  }
  return true;
}

ChangeLog::Appended append_to(const AgentStore& self, PyObject* id, ChangeLog::Record record, ChangeLog::Guard guard) {
  const auto text = comparable_text(id);
  if (!text || !self.state->log) {
    PyErr_Clear();
    return ChangeLog::Appended::refused;
  }
  record.id = *text;
  return self.state->log->append(record, guard);
}

PyObject* append(PyObject* object, PyObject* arguments) {
  int kind = 0, guard = 0;
  PyObject* id = nullptr;
  long long value = 0;
  const char* body = nullptr;
  Py_ssize_t size = 0;
  if (PyArg_ParseTuple(arguments, "iOLy#i", &kind, &id, &value, &body, &size, &guard) == 0) {
    return nullptr;
  }
  const ChangeLog::Record record{
      .kind = static_cast<ChangeLog::Kind>(kind), .value = value, .body = {body, static_cast<std::size_t>(size)}};
  const auto appended = append_to(as_store(object), id, record, static_cast<ChangeLog::Guard>(guard));
  return PyBool_FromLong(appended != ChangeLog::Appended::conflict ? 1 : 0);
}

PyObject* read_log(PyObject* object, PyObject* /*unused*/) {
  const AgentStore& self = as_store(object);
  return read_new_records(self) ? PyLong_FromUnsignedLongLong(self.state->log ? self.state->log->position() : 0)
                                : nullptr;
}

// -- the agents

// Null, with no error set, for an unknown id.
Ref find_agent(PyObject* object, PyObject* id) {
  return Ref::share(synchronize(object) ? PyDict_GetItemWithError(as_store(object).state->index.agents(), id)
                                        : nullptr);
}

PyObject* get(PyObject* object, PyObject* id) {
  Ref agent = find_agent(object, id);
  return agent || PyErr_Occurred() != nullptr ? agent.release() : Py_NewRef(Py_None);
}

PyObject* peek(PyObject* object, PyObject* id) {
  PyObject* const agent = PyDict_GetItemWithError(as_store(object).state->index.agents(), id);
  return agent != nullptr || PyErr_Occurred() != nullptr ? Py_XNewRef(agent) : Py_NewRef(Py_None);
}

// False also if the two cannot be compared.
bool are_listed_alike(PyObject* before, PyObject* after) {
  const bool are_alike = std::ranges::all_of(std::array{endpoint_name_, capabilities_name_}, [&](PyObject* name) {
    const Ref old_value = Ref::steal(PyObject_GetAttr(before, name));
    const Ref new_value = Ref::steal(old_value ? PyObject_GetAttr(after, name) : nullptr);
    return new_value && PyObject_RichCompareBool(old_value.get(), new_value.get(), Py_EQ) == 1;
  });
  PyErr_Clear();
  return are_alike;
}

PyObject* put(PyObject* object, PyObject* const* arguments, Py_ssize_t count) {
  const auto [id, agent] = unpack<2>(arguments, count);
  const Ref before = Ref::steal(check_count("put", count, 2, 2) ? peek(object, id) : nullptr);
  if (!before) {
    return nullptr;
  }
  AgentStore::State& state = *as_store(object).state;
  // Some agents repeat their registration as a heartbeat.
  if (before.get() == Py_None || agent == Py_None || !are_listed_alike(before.get(), agent)) {
    ++state.listing_changes;
  }
  return state.index.put(id, agent != Py_None ? agent : nullptr) ? Py_NewRef(Py_None) : nullptr;
}

PyObject* count_listing_changes(PyObject* object, PyObject* /*unused*/) {
  return synchronize(object) ? PyLong_FromUInt64(as_store(object).state->listing_changes) : nullptr;
}

PyObject* heartbeat(PyObject* object, PyObject* id) {
  const AgentStore& self = as_store(object);
  for (int attempts_left = 3;; --attempts_left) {  // bounded, because a signal handler cannot catch up
    const Ref agent = find_agent(object, id);
    ZonedTime time;
    const Ref now = agent ? current_time(self, time) : Ref();
    if (!now) {
      return PyErr_Occurred() != nullptr ? nullptr : Py_NewRef(Py_False);
    }
    const auto guard = attempts_left > 0 ? ChangeLog::Guard::changes : ChangeLog::Guard::none;
    const auto appended =
        self.follows != 0 ? append_to(self, id, {.value = time.us}, guard) : ChangeLog::Appended::refused;
    if (appended == ChangeLog::Appended::conflict) {
      continue;
    }
    if (appended == ChangeLog::Appended::yes && PyDict_SetItem(self.heard, id, now.get()) < 0) {
      return nullptr;
    }
    if (self.follows != 0) {
      add_deadline(self, agent.get(), time.us, SaveDeadlines::kUntilCleared);
    }
    return PyObject_SetAttr(agent.get(), last_heartbeat_name_, now.get()) < 0 ? nullptr : Py_NewRef(Py_True);
  }
}

PyObject* all(PyObject* object, PyObject* /*unused*/) {
  return synchronize(object) ? as_store(object).state->index.list_all() : nullptr;
}

bool read_seconds(PyObject* number, double& seconds) {
  if (!PyLong_CheckExact(number) && !PyFloat_CheckExact(number)) {
    return false;
  }
  seconds = PyFloat_AsDouble(number);
  return PyErr_Occurred() == nullptr;
}

PyObject* select(PyObject* object, PyObject* const* arguments, Py_ssize_t count) {
  const auto [alive, timeout, max_clock_skew, capability] = unpack<4>(arguments, count);
  const AgentStore& self = as_store(object);
  ZonedTime now;
  if (!check_count("select", count, 3, 4) || !synchronize(object) || !current_time(self, now)) {
    return nullptr;
  }
  AgentQuery query{.now_us = now.us, .by_seconds_of_the_day = self.v1_2 != 0, .alive = alive == Py_True};
  query.capability = capability != nullptr ? comparable_text(capability) : std::nullopt;
  if ((capability != nullptr && !query.capability) || !read_seconds(timeout, query.timeout_s) ||
      !read_seconds(max_clock_skew, query.max_clock_skew_s)) {
    PyErr_Clear();
    Py_RETURN_NONE;
  }
  return self.state->index.select(query);
}

PyObject* services(PyObject* object, void* /*unused*/) {
  ++as_store(object).state->listing_changes;  // whoever takes the dict may change it
  return Py_NewRef(as_store(object).state->index.escape_dict());
}

Py_ssize_t length(PyObject* object) { return PyDict_GET_SIZE(as_store(object).state->index.agents()); }

PyMethodDef methods[] = {{"append", Guarded<append>::call, METH_VARARGS, nullptr},
                         {"read_log", Guarded<read_log>::call, METH_NOARGS, nullptr},
                         {"peek", peek, METH_O, nullptr},
                         {"put", method(Guarded<put>::call), METH_FASTCALL, nullptr},
                         {"count_listing_changes", Guarded<count_listing_changes>::call, METH_NOARGS, nullptr},
                         {"get", Guarded<get>::call, METH_O, nullptr},
                         {"heartbeat", Guarded<heartbeat>::call, METH_O, nullptr},
                         {"all", Guarded<all>::call, METH_NOARGS, nullptr},
                         {"select", method(Guarded<select>::call), METH_FASTCALL, nullptr}};

PyMemberDef members[] = {{"now", T_OBJECT_EX, offsetof(AgentStore, now), READONLY, nullptr},
                         {"heard", T_OBJECT_EX, offsetof(AgentStore, heard), READONLY, nullptr},
                         {"backlog", T_OBJECT_EX, offsetof(AgentStore, backlog), READONLY, nullptr},
                         {"follows", T_BOOL, offsetof(AgentStore, follows), 0, nullptr},
                         {"file_is_due", T_BOOL, offsetof(AgentStore, file_is_due), 0, nullptr},
                         {"v1_2", T_BOOL, offsetof(AgentStore, v1_2), 0, nullptr}};

PyGetSetDef getters[] = {{"services", services, nullptr, nullptr, nullptr}};

}  // namespace

bool AgentStore::init() {
  const auto hash_key = crypto::random_hash_key();
  Ref agents = Ref::steal(hash_key ? PyDict_New() : raise(hash_key.error()));
  if (!agents) {
    return false;
  }
  state = new State{.index = {std::move(agents), hash_key.value()}};
  now = Py_NewRef(Py_None);
  heard = PyDict_New();
  backlog = PyList_New(0);
  lock_entries = PyList_New(0);
  return heard != nullptr && backlog != nullptr && lock_entries != nullptr;
}

bool register_agent_store(PyObject* module) {
  catch_up_name_ = PyUnicode_InternFromString("catch_up");
  capabilities_name_ = PyUnicode_InternFromString("capabilities");
  endpoint_name_ = PyUnicode_InternFromString("endpoint");
  last_heartbeat_name_ = PyUnicode_InternFromString("last_heartbeat");
  registered_at_name_ = PyUnicode_InternFromString("registered_at");
  return PyErr_Occurred() == nullptr && prepare_datetime() &&
         add_type<AgentStore>(module, {.name = "peercore._core.AgentStore",
                                       .create = Guarded<new_object<AgentStore>>::call,
                                       .methods = methods,
                                       .members = members,
                                       .getters = getters,
                                       .slots = {{Py_mp_length, slot(length)}}});
}

}  // namespace peercore::bindings
