// _core.AgentStore: the calls of a ServiceRegistry that come with every request. agent_table.py has the rest.
#include <Python.h>
#include <fcntl.h>
#include <structmember.h>
#include <sys/stat.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <ctime>
#include <optional>

#include "base/datetime.hpp"
#include "base/errors.hpp"
#include "base/registration.hpp"
#include "peercore/crypto/random.hpp"
#include "peercore/registry/change_log.hpp"
#include "registry/agent_index.hpp"

namespace peercore::bindings {
namespace {

using registry::ChangeLog;

// How often a call looks whether a process that does not share the log has written the file.
constexpr std::chrono::milliseconds kFileInterval{100};

struct State {
  AgentIndex index;
  std::optional<ChangeLog> log{};
  std::chrono::nanoseconds next_file_check{};
};

// _core.pyi describes the members.
struct Store {
  PyObject_HEAD
  State* state;
  PyObject* now;
  PyObject* heard;
  PyObject* backlog;
  PyObject* lock_entries;
  char follows;
  char file_is_due;
  char v1_2;
};

PyObject* catch_up_name_ = nullptr;
PyObject* last_heartbeat_name_ = nullptr;

Store& as_store(PyObject* object) noexcept { return *reinterpret_cast<Store*>(object); }

std::chrono::nanoseconds coarse_time() noexcept {
  timespec time{};
  ::clock_gettime(CLOCK_MONOTONIC_COARSE, &time);
  return std::chrono::seconds(time.tv_sec) + std::chrono::nanoseconds(time.tv_nsec);
}

// Null with a Python error set.
Ref current_time(const Store& self, ZonedTime& time) {
  Ref now = Ref::steal(PyObject_CallNoArgs(self.now));
  if (now && (!is_datetime(now.get()) || read_datetime(now.get(), time) != TimeRefusal::none)) {
    PyErr_Format(PyExc_TypeError, "the clock gave %R, which is no time with an offset", now.get());
    return {};
  }
  return now;
}

// -- the log

bool take_heartbeat(const Store& self, const ChangeLog::Record& record) {
  const Ref id = Ref::steal(PyUnicode_DecodeUTF8(record.id.data(), std::ssize(record.id), "replace"));
  const Ref time = Ref::steal(make_datetime({std::clamp(record.value, kEarliestUs, kLatestUs)}));
  if (!id || !time || PyDict_SetItem(self.heard, id.get(), time.get()) < 0) {
    return false;
  }
  const Ref agent = Ref::share(PyDict_GetItemWithError(self.state->index.agents(), id.get()));
  return agent ? PyObject_SetAttr(agent.get(), last_heartbeat_name_, time.get()) == 0 : PyErr_Occurred() == nullptr;
}

bool take_news(const Store& self) {
  if (!self.state->log || !self.state->log->has_news()) {
    return true;
  }
  std::string buffer;  // of this call, since an agent's `__setattr__` or a finalizer may read the log again
  for (const ChangeLog::Record& record : self.state->log->read(buffer)) {
    if (record.kind == ChangeLog::Kind::heartbeat) {
      if (!take_heartbeat(self, record)) {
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
bool settle(PyObject* object) {
  Store& self = as_store(object);
  const auto is_locked = [&] { return PyList_GET_SIZE(self.lock_entries) != 0; };
  if (self.follows != 0) {
    if (const auto now = coarse_time(); now >= self.state->next_file_check) {
      self.state->next_file_check = now + kFileInterval;
      self.file_is_due = 1;
    }
    if (!is_locked() && !take_news(self)) {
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

ChangeLog::Appended append_to(const Store& self, PyObject* id, ChangeLog::Record record, ChangeLog::Guard guard) {
  const auto text = comparable_text(id);
  if (!text || !self.state->log) {
    PyErr_Clear();
    return ChangeLog::Appended::refused;
  }
  record.id = *text;
  return self.state->log->append(record, guard);
}

PyObject* attach(PyObject* object, PyObject* arguments) {
  int fd = 0, folder_fd = 0, alone = 0;
  if (PyArg_ParseTuple(arguments, "iip", &fd, &folder_fd, &alone) == 0) {
    return nullptr;
  }
  // The log is named after the folder's inode, which a new folder gets as soon as the old one is deleted.
  struct statx folder {};
  const bool has_birth =
      ::statx(folder_fd, "", AT_EMPTY_PATH, STATX_BTIME, &folder) == 0 && (folder.stx_mask & STATX_BTIME) != 0;
  const std::int64_t birth = has_birth ? folder.stx_btime.tv_sec * 1'000'000'000 + folder.stx_btime.tv_nsec : 0;
  auto log = ChangeLog::open(fd, alone != 0, birth, {});
  if (!log) {
    return raise(log.error());
  }
  as_store(object).state->log = std::move(log).value();
  Py_RETURN_NONE;
}

PyObject* detach(PyObject* object, PyObject* /*unused*/) {
  const auto log = std::exchange(as_store(object).state->log, std::nullopt);
  return PyBool_FromLong(log && log->has_unsaved() ? 1 : 0);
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
  const Store& self = as_store(object);
  return take_news(self) ? PyLong_FromUnsignedLongLong(self.state->log ? self.state->log->position() : 0) : nullptr;
}

PyObject* last_saved(PyObject* object, PyObject* /*unused*/) {
  const auto& log = as_store(object).state->log;
  return PyLong_FromUnsignedLongLong(log ? log->saved() : 0);
}

PyObject* last_unsaved(PyObject* object, PyObject* /*unused*/) {
  const auto& log = as_store(object).state->log;
  return PyLong_FromUnsignedLongLong(log && log->has_unsaved() ? log->last_change() : 0);
}

PyObject* seek(PyObject* object, PyObject* position) {
  const unsigned long long number = PyLong_AsUnsignedLongLong(position);
  if (PyErr_Occurred() != nullptr) {
    return nullptr;
  }
  if (auto& log = as_store(object).state->log) {
    log->seek(number);
  }
  Py_RETURN_NONE;
}

// -- the agents

// Null without an error if there is none.
Ref find_agent(PyObject* object, PyObject* id) {
  return Ref::share(settle(object) ? PyDict_GetItemWithError(as_store(object).state->index.agents(), id) : nullptr);
}

PyObject* get(PyObject* object, PyObject* id) {
  Ref agent = find_agent(object, id);
  return agent || PyErr_Occurred() != nullptr ? agent.release() : Py_NewRef(Py_None);
}

PyObject* peek(PyObject* object, PyObject* id) {
  PyObject* const agent = PyDict_GetItemWithError(as_store(object).state->index.agents(), id);
  return agent != nullptr || PyErr_Occurred() != nullptr ? Py_XNewRef(agent) : Py_NewRef(Py_None);
}

PyObject* put(PyObject* object, PyObject* const* arguments, Py_ssize_t count) {
  if (count != 2) {
    return PyErr_Format(PyExc_TypeError, "put() takes 2 arguments (%zd given)", count);
  }
  const bool done = as_store(object).state->index.put(arguments[0], arguments[1] != Py_None ? arguments[1] : nullptr);
  return done ? Py_NewRef(Py_None) : nullptr;
}

PyObject* snapshot(PyObject* object, PyObject* /*unused*/) {
  return PyDict_Copy(as_store(object).state->index.agents());
}

PyObject* heartbeat(PyObject* object, PyObject* id) {
  const Store& self = as_store(object);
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
    return PyObject_SetAttr(agent.get(), last_heartbeat_name_, now.get()) < 0 ? nullptr : Py_NewRef(Py_True);
  }
}

PyObject* all(PyObject* object, PyObject* /*unused*/) {
  return settle(object) ? as_store(object).state->index.list_all() : nullptr;
}

bool read_seconds(PyObject* number, double& seconds) {
  if (!PyLong_CheckExact(number) && !PyFloat_CheckExact(number)) {
    return false;
  }
  seconds = PyFloat_AsDouble(number);
  return PyErr_Occurred() == nullptr;
}

PyObject* select(PyObject* object, PyObject* const* arguments, Py_ssize_t count) {
  if (count != 3 && count != 4) {
    return PyErr_Format(PyExc_TypeError, "select() takes 3 or 4 arguments (%zd given)", count);
  }
  const Store& self = as_store(object);
  ZonedTime now;
  if (!settle(object) || !current_time(self, now)) {
    return nullptr;
  }
  AgentQuery query{.now_us = now.us, .by_seconds_of_the_day = self.v1_2 != 0, .alive = arguments[0] == Py_True};
  query.capability = count == 4 ? comparable_text(arguments[3]) : std::nullopt;
  if ((count == 4 && !query.capability) || !read_seconds(arguments[1], query.timeout_s) ||
      !read_seconds(arguments[2], query.max_clock_skew_s)) {
    PyErr_Clear();
    Py_RETURN_NONE;
  }
  return self.state->index.select(query);
}

PyObject* services(PyObject* object, void* /*unused*/) {
  return Py_NewRef(as_store(object).state->index.escape_dict());
}

Py_ssize_t length(PyObject* object) { return PyDict_GET_SIZE(as_store(object).state->index.agents()); }

// -- the type

PyObject* make(PyTypeObject* type, PyObject* /*arguments*/, PyObject* /*keywords*/) {
  const auto hash_key = crypto::random_hash_key();
  if (!hash_key) {
    return raise(hash_key.error());
  }
  Ref agents = Ref::steal(PyDict_New());
  Ref object = Ref::steal(agents ? type->tp_alloc(type, 0) : nullptr);
  if (!object) {
    return nullptr;
  }
  Store& self = as_store(object.get());
  self.state = new State{.index = {std::move(agents), hash_key.value()}};
  self.now = Py_NewRef(Py_None);
  self.heard = PyDict_New();
  self.backlog = PyList_New(0);
  self.lock_entries = PyList_New(0);
  return self.heard != nullptr && self.backlog != nullptr && self.lock_entries != nullptr ? object.release() : nullptr;
}

PyObject* use(PyObject* object, PyObject* arguments) {
  PyObject *now = nullptr, *lock_entries = nullptr;
  if (PyArg_ParseTuple(arguments, "OO!", &now, &PyList_Type, &lock_entries) == 0) {
    return nullptr;
  }
  Py_SETREF(as_store(object).now, Py_NewRef(now));
  Py_SETREF(as_store(object).lock_entries, Py_NewRef(lock_entries));
  Py_RETURN_NONE;
}

int traverse(PyObject* object, visitproc visit, void* arg) {
  const Store& self = as_store(object);
  for (PyObject* member :
       {reinterpret_cast<PyObject*>(Py_TYPE(object)), self.now, self.heard, self.backlog, self.lock_entries}) {
    Py_VISIT(member);
  }
  return self.state != nullptr ? self.state->index.traverse(visit, arg) : 0;
}

void destroy(PyObject* object) {
  PyObject_GC_UnTrack(object);
  const Store& self = as_store(object);
  delete self.state;
  for (PyObject* member : {self.now, self.heard, self.backlog, self.lock_entries}) {
    Py_XDECREF(member);
  }
  PyTypeObject* const type = Py_TYPE(object);
  type->tp_free(object);
  Py_DECREF(type);
}

PyMethodDef store_methods[] = {{"use", use, METH_VARARGS, nullptr},
                               {"attach", Guarded<attach>::call, METH_VARARGS, nullptr},
                               {"detach", detach, METH_NOARGS, nullptr},
                               {"append", Guarded<append>::call, METH_VARARGS, nullptr},
                               {"read_log", Guarded<read_log>::call, METH_NOARGS, nullptr},
                               {"last_saved", last_saved, METH_NOARGS, nullptr},
                               {"last_unsaved", last_unsaved, METH_NOARGS, nullptr},
                               {"peek", peek, METH_O, nullptr},
                               {"put", method(Guarded<put>::call), METH_FASTCALL, nullptr},
                               {"snapshot", snapshot, METH_NOARGS, nullptr},
                               {"seek", seek, METH_O, nullptr},
                               {"get", Guarded<get>::call, METH_O, nullptr},
                               {"heartbeat", Guarded<heartbeat>::call, METH_O, nullptr},
                               {"all", Guarded<all>::call, METH_NOARGS, nullptr},
                               {"select", method(Guarded<select>::call), METH_FASTCALL, nullptr},
                               {nullptr, nullptr, 0, nullptr}};

PyMemberDef store_members[] = {{"now", T_OBJECT_EX, offsetof(Store, now), READONLY, nullptr},
                               {"heard", T_OBJECT_EX, offsetof(Store, heard), READONLY, nullptr},
                               {"backlog", T_OBJECT_EX, offsetof(Store, backlog), READONLY, nullptr},
                               {"follows", T_BOOL, offsetof(Store, follows), 0, nullptr},
                               {"file_is_due", T_BOOL, offsetof(Store, file_is_due), 0, nullptr},
                               {"v1_2", T_BOOL, offsetof(Store, v1_2), 0, nullptr},
                               {nullptr, 0, 0, 0, nullptr}};

PyGetSetDef store_properties[] = {{"services", services, nullptr, nullptr, nullptr},
                                  {nullptr, nullptr, nullptr, nullptr, nullptr}};

}  // namespace

bool register_agent_store(PyObject* module) {
  static PyType_Slot slots[] = {{Py_tp_new, slot(Guarded<make>::call)}, {Py_tp_dealloc, slot(destroy)},
                                {Py_tp_traverse, slot(traverse)},       {Py_tp_methods, store_methods},
                                {Py_tp_members, store_members},         {Py_tp_getset, store_properties},
                                {Py_mp_length, slot(length)},           {0, nullptr}};
  static PyType_Spec spec = {"peercore._core.AgentStore", sizeof(Store), 0,
                             Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE | Py_TPFLAGS_HAVE_GC, slots};
  static PyTypeObject* type = nullptr;
  catch_up_name_ = PyUnicode_InternFromString("catch_up");
  last_heartbeat_name_ = PyUnicode_InternFromString("last_heartbeat");
  return catch_up_name_ != nullptr && last_heartbeat_name_ != nullptr && prepare_datetime() &&
         add_type(module, spec, type);
}

}  // namespace peercore::bindings
