#pragma once

#include <cstddef>
#include <string>
#include <string_view>
#include <vector>

#include "base/python_api.hpp"

namespace peercore::bindings {

/// Why a value cannot be encoded, and the path to it, recorded from the inside out as the writer unwinds. The recording
/// methods return false, for the caller to return. It borrows the objects on the path until `raise`.
class CborRefusal {
 public:
  bool wrong_type(PyObject* value);
  bool because(std::string reason);
  bool too_deep(std::size_t levels);

  /// The value is an item of a list or tuple, the value of a dict's key, or a dict's key itself.
  bool inside(PyObject* container, Py_ssize_t index);
  bool inside(PyObject* dict, PyObject* key);
  bool inside_key(PyObject* dict);

  /// Sets the Python error, unless one is set: `name['jobs'][3]: …`.
  void raise(std::string_view name) const;

 private:
  struct Step {
    PyObject* container;
    PyObject* key;     ///< null for an index
    Py_ssize_t index;  ///< below zero for a key itself
  };

  static std::string text_of(const Step& step);
  [[nodiscard]] std::size_t steps_to_itself() const noexcept;

  std::vector<Step> steps_;
  std::string reason_;
  bool wrong_type_ = false;
  bool too_deep_ = false;
};

}  // namespace peercore::bindings
