#include "wire/json_keys.hpp"

namespace peercore::bindings {

PyObject* JsonKeys::replace(PyObject*& place, std::string_view text) {
  PyObject* made = PyUnicode_New(static_cast<Py_ssize_t>(text.size()), '~');
  if (made == nullptr) {
    return nullptr;
  }
  // The empty str is a singleton and must not be written to.
  if (!text.empty()) {
    std::memcpy(PyUnicode_1BYTE_DATA(made), text.data(), text.size());
  }
  if (PyObject_Hash(made) == -1) {
    Py_DECREF(made);
    return nullptr;
  }
  Py_INCREF(made);
  PyObject* const old = place;
  place = made;
  Py_XDECREF(old);
  return made;
}

JsonKeys& common_keys() {
  static auto* const keys = new JsonKeys;
  return *keys;
}

}  // namespace peercore::bindings
