#pragma once

#include "base/python_api.hpp"

namespace peercore::bindings {

/// The calls that a node makes for every message, on the C API for speed. Adds NodeCalls, the base of peercore.Node,
/// to the module, and `respond` to the class of a NodeHost. False with a Python error set.
[[nodiscard]] bool register_node_calls(PyObject* module, PyObject* core_type);

}  // namespace peercore::bindings
