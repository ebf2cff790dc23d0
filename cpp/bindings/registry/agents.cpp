// What a ServiceRegistry asks of many of its agents at once.
#include "base/registration.hpp"

#include <datetime.h>

#include <cmath>

#include "base/errors.hpp"

namespace peercore::bindings {
namespace {

PyObject *is_alive_ = nullptr, *last_heartbeat_ = nullptr;

// Whether `agent.is_alive` is the function `own` and no override. False with a Python error set if it has none at all.
bool has_own(PyObject* agent, PyObject* own) {
  const Ref found = Ref::steal(PyObject_GetAttr(agent, is_alive_));
  return found && PyMethod_Check(found.get()) && PyMethod_GET_FUNCTION(found.get()) == own;
}

// 1 or 0, or -1 with a Python error set.
int heard_between(PyObject* agent, PyObject* since, PyObject* until) {
  const Ref heard = Ref::steal(PyObject_GetAttr(agent, last_heartbeat_));
  const int after = heard ? PyObject_RichCompareBool(since, heard.get(), Py_LT) : -1;
  return after == 1 ? PyObject_RichCompareBool(heard.get(), until, Py_LE) : after;
}

Ref duration_of(PyObject* seconds) {
  const double value = PyFloat_AsDouble(seconds);
  if (value == -1.0 && PyErr_Occurred() != nullptr) {
    return {};
  }
  const double whole = std::floor(value);
  return Ref::steal(PyDelta_FromDSU(0, static_cast<int>(whole), static_cast<int>(std::lround((value - whole) * 1e6))));
}

PyObject* agents_heard(PyObject* /*module*/, PyObject* const* arguments, Py_ssize_t count) {
  if (count != 5 || !PyList_CheckExact(arguments[0])) {
    PyErr_SetString(PyExc_TypeError, "agents_heard() takes a list of agents, a time, two durations and a function");
    return nullptr;
  }
  PyObject *agents = arguments[0], *now = arguments[1], *own = arguments[4];
  const Ref before = duration_of(arguments[2]), after = duration_of(arguments[3]);
  const Ref since = before && after ? Ref::steal(PyNumber_Subtract(now, before.get())) : Ref();
  const Ref until = since ? Ref::steal(PyNumber_Add(now, after.get())) : Ref();
  Ref heard = until ? Ref::steal(PyList_New(0)) : Ref();
  for (Py_ssize_t i = 0; heard && i < PyList_GET_SIZE(agents); ++i) {
    const Ref agent = Ref::share(PyList_GET_ITEM(agents, i));  // an odd time runs Python code
    const int found = has_own(agent.get(), own) ? heard_between(agent.get(), since.get(), until.get()) : -1;
    if (found < 0) {
      if (PyErr_Occurred() != nullptr && PyErr_ExceptionMatches(PyExc_Exception) == 0) {
        return nullptr;
      }
      PyErr_Clear();
      Py_RETURN_NONE;
    }
    if (found == 1 && PyList_Append(heard.get(), agent.get()) < 0) {
      return nullptr;
    }
  }
  return heard.release();
}

PyMethodDef functions[] = {
    {"agents_heard", method(Guarded<agents_heard>::call), METH_FASTCALL,
     "agents_heard(agents, now, before, after, is_alive): those whose last heartbeat is less than `before` seconds old "
     "and at most `after` ahead of `now`, a datetime with an offset; both at most 1e9. None when that does not tell, "
     "because an agent's `is_alive` is another function or its time has no offset."},
    {nullptr, nullptr, 0, nullptr}};

}  // namespace

bool register_agents(PyObject* module) {
  PyDateTime_IMPORT;
  is_alive_ = PyUnicode_InternFromString("is_alive");
  last_heartbeat_ = PyUnicode_InternFromString("last_heartbeat");
  return PyDateTimeAPI != nullptr && PyModule_AddFunctions(module, functions) == 0;
}

}  // namespace peercore::bindings
