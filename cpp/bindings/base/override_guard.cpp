#include "base/override_guard.hpp"

#include "peercore/base/assert.hpp"

namespace peercore::bindings {

bool OverrideGuard::watch(PyObject* owner, std::initializer_list<const char*> names) {
  PEERCORE_ASSERT(names.size() <= kMaxNames);
  count_ = 0;
  known_type_ = nullptr;
  for (const char* text : names) {
    Ref name = Ref::steal(PyUnicode_InternFromString(text));
    PyObject* original = name ? lookup_in_type(reinterpret_cast<PyTypeObject*>(owner), name.get()) : nullptr;
    if (original == nullptr) {
      PyErr_Format(PyExc_AttributeError, "%R has no attribute '%s' to watch", owner, text);
      return false;
    }
    names_[count_] = name.release();
    originals_[count_] = Py_NewRef(original);
    ++count_;
  }
  return true;
}

[[gnu::noinline]] bool OverrideGuard::type_is_pristine(PyTypeObject* type) {
  for (std::size_t i = 0; i < count_; ++i) {
    if (lookup_in_type(type, names_[i]) != originals_[i]) {
      return false;
    }
  }
  known_type_ = type;
  known_version_ = type_version_tag(type);  // assigned by the lookups above
  return true;
}

[[gnu::noinline]] bool OverrideGuard::instance_is_pristine(PyObject* dict) {
  for (std::size_t i = 0; i < count_; ++i) {
    if (PyDict_GetItemWithError(dict, names_[i]) != nullptr) {
      return false;
    }
    PyErr_Clear();
  }
  return true;
}

}  // namespace peercore::bindings
