// Every use of CPython's private API and object fields that the bindings share, for CPython 3.15. Review this file for
// each new version. Included by python_api.hpp.
#pragma once

#include <Python.h>
#include <frameobject.h>

#include <cstddef>
#include <cstdint>
#include <string_view>

namespace peercore::bindings {

/// Gives an object from a free list its first reference.
inline void revive(PyObject* object) noexcept {
#ifdef Py_TRACE_REFS
  _Py_NewReference(object);
#else
  Py_SET_REFCNT(object, 1);
#endif
}

/// The characters of a str for which PyUnicode_IS_COMPACT_ASCII holds: they follow its header.
[[nodiscard]] inline std::string_view ascii_of(PyObject* text) noexcept {
  return {reinterpret_cast<const char*>(reinterpret_cast<PyASCIIObject*>(text) + 1),
          static_cast<std::size_t>(PyUnicode_GET_LENGTH(text))};
}

/// The hash that a str has cached, or -1.
[[nodiscard]] inline Py_hash_t cached_str_hash(PyObject* text) noexcept {
  return reinterpret_cast<PyASCIIObject*>(text)->hash;
}

/// The value of an int, or of an instance of a subclass; false when it needs more than 64 bits.
[[nodiscard]] inline bool integer_of(PyObject* number, std::int64_t& out) noexcept {
  if (PyUnstable_Long_IsCompact(reinterpret_cast<PyLongObject*>(number)) != 0) {
    out = PyUnstable_Long_CompactValue(reinterpret_cast<PyLongObject*>(number));
    return true;
  }
  int overflow = 0;
  out = PyLong_AsLongLongAndOverflow(number, &overflow);
  return overflow == 0;
}

/// A new dict that takes `count` items without growing. Null with a Python error set.
[[nodiscard]] inline PyObject* new_presized_dict(std::size_t count) noexcept {
  return _PyDict_NewPresized(static_cast<Py_ssize_t>(count));
}

/// An attribute of a class or its bases, without the descriptor protocol. Borrowed, or null with no error set. Assigns
/// the class a version tag, unless the interpreter has run out of them.
[[nodiscard]] inline PyObject* lookup_in_type(PyTypeObject* type, PyObject* name) noexcept {
  return _PyType_Lookup(type, name);
}

/// A number that changes with every change to a class or its bases; 0 when the class has none.
[[nodiscard]] inline unsigned int type_version_tag(PyTypeObject* type) noexcept { return type->tp_version_tag; }

/// The contextvars.Context that this thread is in. Borrowed, or null.
[[nodiscard]] inline PyObject* current_context() noexcept { return PyThreadState_Get()->context; }

/// sys.get_coroutine_origin_tracking_depth()
[[nodiscard]] inline int origin_tracking_depth() noexcept {
  return PyThreadState_Get()->coroutine_origin_tracking_depth;
}

/// Issues CPython's own "was never awaited" warning. A new reference to None, or null with a Python error set.
[[nodiscard]] inline PyObject* warn_unawaited(PyObject* coroutine) {
  PyObject* const warnings = PyImport_ImportModule("warnings");
  PyObject* const result =
      warnings != nullptr ? PyObject_CallMethod(warnings, "_warn_unawaited_coroutine", "O", coroutine) : nullptr;
  Py_XDECREF(warnings);
  return result;
}

/// The `value` of a StopIteration. Borrowed, or null.
[[nodiscard]] inline PyObject* stop_iteration_value(PyObject* stop) noexcept {
  return reinterpret_cast<PyStopIterationObject*>(stop)->value;
}

/// Raises StopIteration(value) and steals `value`. Every `await` of a native coroutine ends this way, and calling the
/// class would cost more than the rest of the await. So `args` stays empty.
inline void raise_bare_stop_iteration(PyObject* value) noexcept {
  auto* const type = reinterpret_cast<PyTypeObject*>(PyExc_StopIteration);
  if (PyObject* const stop = type->tp_new(type, nullptr, nullptr)) {
    reinterpret_cast<PyStopIterationObject*>(stop)->value = Py_NewRef(value);
    PyErr_SetRaisedException(stop);
  }
  Py_DECREF(value);
}

}  // namespace peercore::bindings
