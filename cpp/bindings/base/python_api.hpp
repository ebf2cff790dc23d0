#pragma once

#include <array>
#include <cstdint>
#include <string_view>
#include <utility>

#include "base/cpython_compat.hpp"

namespace peercore::bindings {

/// Owns one reference. Only for use with the GIL held.
class Ref {
 public:
  Ref() = default;
  /// Takes over a new reference (or null, with a Python error set).
  static Ref steal(PyObject* object) noexcept { return Ref(object); }
  static Ref share(PyObject* object) noexcept {
    Py_XINCREF(object);
    return Ref(object);
  }
  Ref(const Ref&) = delete;
  Ref& operator=(const Ref&) = delete;
  Ref(Ref&& other) noexcept : object_(std::exchange(other.object_, nullptr)) {}
  Ref& operator=(Ref&& other) noexcept {
    std::swap(object_, other.object_);
    return *this;
  }
  [[gnu::always_inline]] ~Ref() { Py_XDECREF(object_); }

  [[nodiscard]] PyObject* get() const noexcept { return object_; }
  [[nodiscard]] PyObject* release() noexcept { return std::exchange(object_, nullptr); }
  explicit operator bool() const noexcept { return object_ != nullptr; }

 private:
  explicit Ref(PyObject* object) noexcept : object_(object) {}
  PyObject* object_ = nullptr;
};

/// Moves the Python error that is set, if any, out of the way and restores it at the end of the scope.
class SavedError {
 public:
  SavedError() noexcept : error_(PyErr_GetRaisedException()) {}
  SavedError(const SavedError&) = delete;
  SavedError& operator=(const SavedError&) = delete;
  ~SavedError() { PyErr_SetRaisedException(error_); }

 private:
  PyObject* error_;
};

/// Takes the exception that is set, with its traceback.
[[nodiscard]] inline Ref take_exception() noexcept { return Ref::steal(PyErr_GetRaisedException()); }

/// An attribute of a module, imported on first use and kept in `cache`. Borrowed; null with a Python error set.
[[nodiscard]] inline PyObject* import_cached(PyObject*& cache, const char* module, const char* name) noexcept {
  if (cache == nullptr) {
    cache = PyImport_ImportModuleAttrString(module, name);
  }
  return cache;
}

/// Whether a METH_FASTCALL function has got between `min` and `max` arguments. False with a TypeError set.
[[nodiscard]] inline bool check_count(const char* function, Py_ssize_t count, int min, int max) noexcept {
  if (count < min || count > max) [[unlikely]] {
    PyErr_Format(PyExc_TypeError, "%s() takes %d to %d arguments (%zd given)", function, min, max, count);
    return false;
  }
  return true;
}

/// The first `Count` arguments, for a structured binding that names them. Those that were not given are null.
template <std::size_t Count>
[[nodiscard]] inline std::array<PyObject*, Count> unpack(PyObject* const* args, Py_ssize_t count) noexcept {
  std::array<PyObject*, Count> values{};
  for (std::size_t i = 0; i < Count; ++i) {  // all of them: a loop up to `count` becomes a call to memcpy
    values[i] = static_cast<Py_ssize_t>(i) < count ? args[i] : nullptr;
  }
  return values;
}

/// Slot and method tables store every function as one generic pointer type.
template <class Function>
[[nodiscard]] inline void* slot(Function* function) noexcept {
  return reinterpret_cast<void*>(function);
}
template <class Function>
[[nodiscard]] inline PyCFunction method(Function* function) noexcept {
  return reinterpret_cast<PyCFunction>(reinterpret_cast<void (*)()>(function));
}

}  // namespace peercore::bindings
