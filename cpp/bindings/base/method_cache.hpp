#pragma once

#include <span>

#include "base/python_api.hpp"

namespace peercore::bindings {

/// `name`: interned. `arguments` begin with the object; they may be borrowed from what the method changes. Null with a
/// Python error set.
[[nodiscard]] [[gnu::noinline]] inline Ref call_method(PyObject* name, std::span<PyObject* const> arguments) {
  for (PyObject* argument : arguments) {
    Py_INCREF(argument);
  }
  Ref returned = Ref::steal(PyObject_VectorcallMethod(name, arguments.data(), arguments.size(), nullptr));
  for (PyObject* argument : arguments) {
    Py_DECREF(argument);
  }
  return returned;
}

/// Calls a Python function (unchecked). Its frame holds it and the arguments from before any Python code runs.
[[nodiscard]] inline Ref call_python_function(PyObject* function, std::span<PyObject* const> arguments) {
  const vectorcallfunc call = reinterpret_cast<PyFunctionObject*>(function)->vectorcall;
  return Ref::steal(call(function, arguments.data(), arguments.size(), nullptr));
}

struct MethodCache {
  [[nodiscard]] static Ref call(PyObject* name, std::span<PyObject* const> arguments) {
    return call_method(name, arguments);
  }
  [[nodiscard]] static PyObject* find(PyObject* /*name*/, PyObject* /*object*/) noexcept { return nullptr; }
};

}  // namespace peercore::bindings
