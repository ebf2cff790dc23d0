#pragma once

#include <cmath>
#include <vector>

#include "base/errors.hpp"
#include "registry/entry_table.hpp"

namespace peercore::bindings {

using Arguments = PyObject* const*;

// Seconds since the epoch as microseconds. False with a Python error set.
inline bool to_us(PyObject* seconds, std::int64_t& out) {
  const double value = PyFloat_AsDouble(seconds);
  if (value == -1.0 && PyErr_Occurred() != nullptr) {
    return false;
  }
  if (!(std::abs(value) < 1e12)) {
    PyErr_SetString(PyExc_ValueError, "not a time");
    return false;
  }
  out = std::llround(value * 1e6);
  return true;
}

inline bool to_key(PyObject* id, KeyView& out) {
  if (key_of_text(id, out)) {
    return true;
  }
  PyErr_Format(PyExc_KeyError, "%R", id);
  return false;
}

inline bool expect(Py_ssize_t count, Py_ssize_t wanted) {
  if (count != wanted) {
    PyErr_Format(PyExc_TypeError, "takes %zd arguments, got %zd", wanted, count);
  }
  return count == wanted;
}

template <PyObject* (*Function)(PyObject*, Arguments, Py_ssize_t)>
PyMethodDef many(const char* name, const char* doc) {
  return {name, method(Guarded<Function>::call), METH_FASTCALL, doc};
}
template <PyObject* (*Function)(PyObject*, PyObject*)>
PyMethodDef one(const char* name, const char* doc, int flags = METH_O) {
  return {name, Guarded<Function>::call, flags, doc};
}

/// The methods of `peercore._core.EntryTable` that have to do with gossip, wire forms and stamps.
[[nodiscard]] std::vector<PyMethodDef> entry_table_gossip_methods();
/// The module's functions that write JSON; ends with an empty one.
[[nodiscard]] PyMethodDef* entry_json_functions() noexcept;

}  // namespace peercore::bindings
