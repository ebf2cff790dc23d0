#include "base/override_guard.hpp"

namespace peercore::bindings {

bool OverrideGuard::watch(PyTypeObject* owner, PyObject* names) {
  count_ = 0;
  known_type_ = nullptr;
  known_dict_ = kNoDict;
  for (Py_ssize_t i = 0; i < PyTuple_GET_SIZE(names); ++i) {
    PyObject* name = PyTuple_GET_ITEM(names, i);
    PyObject* meaning = _PyType_Lookup(owner, name);
    if (meaning == nullptr) {
      PyErr_Format(PyExc_AttributeError, "%s has no attribute %R to watch", owner->tp_name, name);
      return false;
    }
    names_[count_] = Py_NewRef(name);
    meanings_[count_] = Py_NewRef(meaning);
    ++count_;
  }
  return true;
}

[[gnu::noinline]] bool OverrideGuard::type_is_pristine(PyTypeObject* type) {
  for (std::size_t i = 0; i < count_; ++i) {
    if (_PyType_Lookup(type, names_[i]) != meanings_[i]) {
      return false;
    }
  }
  // The look-ups above have given the type a version tag, unless the interpreter ran out of them. From CPython 3.13
  // on the flag is never set, and a tag that is not valid is 0.
  if (PY_VERSION_HEX >= 0x030D0000 || PyType_HasFeature(type, Py_TPFLAGS_VALID_VERSION_TAG)) {
    known_type_ = type;
    known_version_ = type->tp_version_tag;
  }
  return true;
}

[[gnu::noinline]] bool OverrideGuard::instance_is_pristine(PyObject* dict) {
  const std::uint64_t version = version_of(dict);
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
