#pragma once

#include <span>

#include "base/dict_items.hpp"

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

/// Calls what is known to be a Python function. Its frame holds it and the arguments from before any Python code runs.
[[nodiscard]] inline Ref call_python_function(PyObject* function, std::span<PyObject* const> arguments) {
  const vectorcallfunc call = reinterpret_cast<PyFunctionObject*>(function)->vectorcall;
  return Ref::steal(call(function, arguments.data(), arguments.size(), nullptr));
}

/// Calls a method of somebody's object without looking for it each time, as the interpreter's own inline caches do.
///
/// What was found holds while the class has the same version tag, the object has no dict of its own, and no instance of
/// the class has got an attribute of a new name: so a patch of either is honoured at once. Only CPython 3.11 is known
/// well enough for that (decision 14); elsewhere this is `call_method`. Thread safety: the GIL.
class MethodCache {
 public:
  /// As `call_method`, with the same `name` each time.
  [[nodiscard]] Ref call(PyObject* name, std::span<PyObject* const> arguments) {
    PyObject* const function = find(name, arguments[0]);
    return function != nullptr ? call_python_function(function, arguments) : call_method(name, arguments);
  }

  /// The Python function that is the object's method, borrowed; null if that is not known.
  [[nodiscard]] PyObject* find([[maybe_unused]] PyObject* name, [[maybe_unused]] PyObject* object) noexcept {
#if PY_MINOR_VERSION == 11
    PyTypeObject* const type = Py_TYPE(object);
    if (version_ == 0 || type->tp_version_tag != version_ ||
        (function_ != nullptr && attribute_names(type).used_entries != names_)) [[unlikely]] {
      look_up(type, name);
    }
    if (function_ != nullptr && own_dict(object) == nullptr) [[likely]] {
      return function_;
    }
#endif
    return nullptr;
  }

#if PY_MINOR_VERSION == 11
 private:
  // Of all instances that have no dict of their own. Names are only ever added.
  [[nodiscard]] static const DictTable& attribute_names(PyTypeObject* type) noexcept {
    return *reinterpret_cast<const DictTable*>(reinterpret_cast<PyHeapTypeObject*>(type)->ht_cached_keys);
  }
  // With Py_TPFLAGS_MANAGED_DICT it lies before the two words of the garbage collector.
  [[nodiscard]] static PyObject* own_dict(PyObject* object) noexcept {
    return reinterpret_cast<PyObject**>(object)[-3];
  }

  [[gnu::noinline]] void look_up(PyTypeObject* type, PyObject* name) noexcept {
    constexpr unsigned long kUsual = Py_TPFLAGS_HEAPTYPE | Py_TPFLAGS_MANAGED_DICT | Py_TPFLAGS_VALID_VERSION_TAG;
    PyObject* const found = _PyType_Lookup(type, name);  // which gives the type a version tag
    version_ = type->tp_version_tag;
    function_ = nullptr;
    if (found == nullptr || !PyFunction_Check(found) || (type->tp_flags & kUsual) != kUsual ||
        type->tp_getattro != PyObject_GenericGetAttr || DictTable::readable_kind != DictTable::kTextKeys ||
        reinterpret_cast<PyHeapTypeObject*>(type)->ht_cached_keys == nullptr) {
      return;
    }
    for (const DictEntry& attribute : attribute_names(type).entries()) {
      if (attribute.is_named(name)) {
        return;
      }
    }
    names_ = attribute_names(type).used_entries;
    function_ = found;
  }

  PyObject* function_ = nullptr;  // borrowed from the class of that version; null: it has to be looked for each time
  unsigned int version_ = 0;      // no two classes have the same; 0: it has none
  Py_ssize_t names_ = 0;
#endif
};

}  // namespace peercore::bindings
