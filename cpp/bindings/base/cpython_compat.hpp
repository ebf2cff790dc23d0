// Every use of CPython's private API and object fields that the bindings share, for CPython 3.10 to 3.15. Review this
// file for each new version. Included by python_api.hpp.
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

/// Converts a legacy str, which exists up to CPython 3.11, to the usual form. False with a Python error set.
[[nodiscard]] inline bool make_str_ready([[maybe_unused]] PyObject* text) noexcept {
#if PY_VERSION_HEX < 0x030C0000
  return PyUnicode_READY(text) == 0;
#else
  return true;
#endif
}

/// The value of an int, or of an instance of a subclass; false when it needs more than 64 bits.
[[nodiscard]] inline bool integer_of(PyObject* number, std::int64_t& out) noexcept {
#if PY_VERSION_HEX < 0x030C0000
  // One or two digits cover nearly every value. The call below costs three times as much.
  const Py_ssize_t size = Py_SIZE(number);
  if (size >= -2 && size <= 2) [[likely]] {
    const auto* const digits = reinterpret_cast<PyLongObject*>(number)->ob_digit;
    const std::int64_t high = size == 2 || size == -2 ? std::int64_t{digits[1]} << PyLong_SHIFT : 0;
    const std::int64_t amount = size == 0 ? 0 : high | digits[0];
    out = size < 0 ? -amount : amount;
    return true;
  }
#else
  if (PyUnstable_Long_IsCompact(reinterpret_cast<PyLongObject*>(number)) != 0) {
    out = PyUnstable_Long_CompactValue(reinterpret_cast<PyLongObject*>(number));
    return true;
  }
#endif
  int overflow = 0;
  out = PyLong_AsLongLongAndOverflow(number, &overflow);
  return overflow == 0;
}

/// A new dict that takes `count` items without growing, where CPython offers that. Null with a Python error set.
[[nodiscard]] inline PyObject* new_presized_dict([[maybe_unused]] std::size_t count) noexcept {
#if PY_VERSION_HEX < 0x030E0000
  return _PyDict_NewPresized(static_cast<Py_ssize_t>(count));
#else
  return PyDict_New();
#endif
}

/// A number that no other dict has, nor this one after a change (PEP 509); 0 from CPython 3.12 on.
[[nodiscard]] inline std::uint64_t dict_version_tag([[maybe_unused]] PyObject* dict) noexcept {
#if PY_VERSION_HEX < 0x030C0000
  return reinterpret_cast<PyDictObject*>(dict)->ma_version_tag;
#else
  return 0;
#endif
}

/// An attribute of a class or its bases, without the descriptor protocol. Borrowed, or null with no error set. Assigns
/// the class a version tag, unless the interpreter has run out of them.
[[nodiscard]] inline PyObject* lookup_in_type(PyTypeObject* type, PyObject* name) noexcept {
  return _PyType_Lookup(type, name);
}

/// A number that changes with every change to a class or its bases; 0 when the class has none.
[[nodiscard]] inline unsigned int type_version_tag(PyTypeObject* type) noexcept {
  // From CPython 3.13 on the flag is never set, and an invalid tag is 0.
  const bool valid = PY_VERSION_HEX >= 0x030D0000 || PyType_HasFeature(type, Py_TPFLAGS_VALID_VERSION_TAG);
  return valid ? type->tp_version_tag : 0;
}

/// The contextvars.Context that this thread is in. Borrowed, or null.
[[nodiscard]] inline PyObject* current_context() noexcept { return PyThreadState_Get()->context; }

/// sys.get_coroutine_origin_tracking_depth()
[[nodiscard]] inline int origin_tracking_depth() noexcept {
  return PyThreadState_Get()->coroutine_origin_tracking_depth;
}

/// Makes a new frame look like that of a coroutine which is not running. Only CPython 3.10 needs this.
inline void detach_frame([[maybe_unused]] PyFrameObject* frame, [[maybe_unused]] bool started) noexcept {
#if PY_VERSION_HEX < 0x030B0000
  Py_CLEAR(frame->f_back);                          // it would be the caller's frame
  frame->f_lasti = started ? 0 : -1;                // how inspect tells created from suspended
  frame->f_lineno = frame->f_code->co_firstlineno;  // instruction 0 has no line, which tracebacks need
#endif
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

/// Raises StopIteration(value) and steals `value`. From CPython 3.12 on every `await` of a native coroutine ends this
/// way, and calling the class would cost more than the rest of the await: there `args` stays empty.
inline void raise_bare_stop_iteration(PyObject* value) noexcept {
#if PY_VERSION_HEX < 0x030C0000
  if (PyObject* const stop = PyObject_CallOneArg(PyExc_StopIteration, value)) {
    PyErr_Restore(Py_NewRef(PyExc_StopIteration), stop, nullptr);
  }
#else
  auto* const type = reinterpret_cast<PyTypeObject*>(PyExc_StopIteration);
  if (PyObject* const stop = type->tp_new(type, nullptr, nullptr)) {
    reinterpret_cast<PyStopIterationObject*>(stop)->value = Py_NewRef(value);
    PyErr_SetRaisedException(stop);
  }
#endif
  Py_DECREF(value);
}

}  // namespace peercore::bindings
