// Python's attributes and methods, by interned names. Each result is null with a Python error set.
#pragma once

#include <array>

#include "base/python_api.hpp"

namespace peercore::bindings {

[[nodiscard]] inline Ref attribute(PyObject* object, PyObject* name) noexcept {
  return Ref::steal(PyObject_GetAttr(object, name));
}

/// `getattr(object, name, None)`, without the cost of an AttributeError.
[[nodiscard]] inline Ref attribute_or_none(PyObject* object, PyObject* name) noexcept {
  PyObject* value = nullptr;
  const int found = PyObject_GetOptionalAttr(object, name, &value);
  return found == 0 ? Ref::share(Py_None) : Ref::steal(value);
}

/// The caller keeps the arguments alive.
template <class... Arguments>
[[nodiscard]] Ref call_by_name(PyObject* object, PyObject* method_name, Arguments... arguments) noexcept {
  const std::array<PyObject*, 1 + sizeof...(arguments)> all{object, arguments...};
  return Ref::steal(PyObject_VectorcallMethod(method_name, all.data(), all.size(), nullptr));
}

}  // namespace peercore::bindings
