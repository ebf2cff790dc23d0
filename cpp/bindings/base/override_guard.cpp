#include "base/override_guard.hpp"

namespace peercore::bindings {

bool OverrideGuard::watch(PyTypeObject* owner, PyObject* names) {
  count_ = 0;
  known_type_ = nullptr;
  known_dict_ = kNoDict;
  for (Py_ssize_t i = 0; i < PyTuple_GET_SIZE(names); ++i) {
    PyObject* name = PyTuple_GET_ITEM(names, i);
    PyObject* original = lookup_in_type(owner, name);
    if (original == nullptr) {
      PyErr_Format(PyExc_AttributeError, "%s has no attribute %R to watch", owner->tp_name, name);
      return false;
    }
    names_[count_] = Py_NewRef(name);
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
  const std::uint64_t version = dict_version_tag(dict);
  for (std::size_t i = 0; i < count_; ++i) {
    if (PyDict_GetItemWithError(dict, names_[i]) != nullptr) {
      return false;
    }
    PyErr_Clear();
  }
  known_dict_ = version != 0 ? version : kNoDict;
  return true;
}

}  // namespace peercore::bindings
