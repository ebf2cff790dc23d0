// Makes pickle reject instances of pybind11 classes.
#include <string>

#include "base/bindings.hpp"

namespace peercore::bindings {

// Without `__reduce_ex__`, pickle protocols 0 and 1 would instantiate pybind11's base class, which aborts the process.
void refuse_pickling(pybind11::module_& module) {
  const auto* const metaclass = pybind11::detail::get_internals().default_metaclass;
  for (const auto& item : module.attr("__dict__").cast<pybind11::dict>()) {
    const pybind11::handle type = item.second;
    if (Py_TYPE(type.ptr()) != metaclass || type.attr("__dict__").contains("__reduce_ex__")) {
      continue;
    }
    const std::string text = "a " + type.attr("__name__").cast<std::string>() + " is not pickled";
    type.attr("__reduce_ex__") = pybind11::cpp_function(
        [text](const pybind11::object& /*self*/, const pybind11::object& /*protocol*/) -> pybind11::object {
          throw pybind11::type_error(text);
        },
        pybind11::name("__reduce_ex__"), pybind11::is_method(type), pybind11::arg("protocol"));
  }
}

}  // namespace peercore::bindings
