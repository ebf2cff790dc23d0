// Reading dicts through PyDict_Next. All references are borrowed.
#pragma once

#include <array>
#include <cstddef>

#include "base/python_api.hpp"
#include "peercore/base/short_text.hpp"

namespace peercore::bindings {

/// PyDict_Next, which is safe even if the dict changes between two calls.
[[nodiscard]] inline bool next_item(PyObject* dict, Py_ssize_t& position, PyObject*& key, PyObject*& value) noexcept {
  return PyDict_Next(dict, &position, &key, &value) != 0;
}

/// Whether `key` is a str with the text of `name`, an interned ASCII str. Much faster than PyUnicode_Compare.
[[nodiscard]] inline bool ascii_equals(PyObject* key, PyObject* name) noexcept {
  return key == name ||
         (PyUnicode_Check(key) && PyUnicode_IS_ASCII(key) && PyUnicode_GET_LENGTH(key) == PyUnicode_GET_LENGTH(name) &&
          same_text({static_cast<const char*>(PyUnicode_DATA(key)), ascii_of(name).size()}, ascii_of(name)));
}

/// The values under some interned ASCII `names`, null where missing. Runs no Python code, which a lookup could (a key's
/// `__eq__`). Fastest when the dict begins with the names in this order.
template <std::size_t Count>
[[nodiscard]] std::array<PyObject*, Count> items_named(PyObject* dict,
                                                       const std::array<PyObject*, Count>& names) noexcept {
  std::array<PyObject*, Count> values{};
  PyObject *key = nullptr, *value = nullptr;
  std::size_t found = 0;
  for (Py_ssize_t position = 0; found < Count && next_item(dict, position, key, value);) {
    for (std::size_t tried = 0; tried < Count; ++tried) {
      const std::size_t i = (found + tried) % Count;
      if (values[i] == nullptr && ascii_equals(key, names[i])) {
        values[i] = value;
        ++found;
        break;
      }
    }
  }
  return values;
}

}  // namespace peercore::bindings
