#pragma once

#include <Python.h>

#include <cstdint>
#include <string_view>
#include <utility>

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

/// Whether any of some objects is there: one branch for all, where mostly none is.
template <class... Objects>
[[nodiscard]] inline bool any_of(Objects*... objects) noexcept {
  return (reinterpret_cast<std::uintptr_t>(objects) | ...) != 0;
}

/// Gives an object of a free list its first reference.
inline void revive(PyObject* object) noexcept {
#ifdef Py_TRACE_REFS
  _Py_NewReference(object);
#else
  Py_SET_REFCNT(object, 1);
#endif
}

/// The characters of a str for which PyUnicode_IS_COMPACT_ASCII holds: they follow its head.
[[nodiscard]] inline std::string_view ascii_of(PyObject* text) noexcept {
  return {reinterpret_cast<const char*>(reinterpret_cast<PyASCIIObject*>(text) + 1),
          static_cast<std::size_t>(PyUnicode_GET_LENGTH(text))};
}

/// The value of an int, or of an object derived from one; false when it takes more than 64 bits.
[[nodiscard]] inline bool integer_of(PyObject* number, std::int64_t& out) noexcept {
#if PY_VERSION_HEX >= 0x030B0000 && PY_VERSION_HEX < 0x030C0000
  // One or two digits: all but what nobody counts to. The call below costs three times as much.
  const Py_ssize_t size = Py_SIZE(number);
  if (size >= -2 && size <= 2) [[likely]] {
    const auto* const digits = reinterpret_cast<PyLongObject*>(number)->ob_digit;
    const std::int64_t high = size == 2 || size == -2 ? std::int64_t{digits[1]} << PyLong_SHIFT : 0;
    const std::int64_t amount = size == 0 ? 0 : high | digits[0];
    out = size < 0 ? -amount : amount;
    return true;
  }
#elif PY_VERSION_HEX >= 0x030C0000
  if (PyUnstable_Long_IsCompact(reinterpret_cast<PyLongObject*>(number)) != 0) {
    out = PyUnstable_Long_CompactValue(reinterpret_cast<PyLongObject*>(number));
    return true;
  }
#endif
  int overflow = 0;
  out = PyLong_AsLongLongAndOverflow(number, &overflow);
  return overflow == 0;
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
