#pragma once

#include "base/python_api.hpp"

namespace peercore::bindings {

/// What a node does for every message, by the interpreter's own interface. Adds NodeCalls to the module, the base of
/// peercore.Node with its `send` and `request`, and `answer` to the class of a NodeHost. False with a Python error set.
[[nodiscard]] bool register_node_calls(PyObject* module, PyObject* core_type);

}  // namespace peercore::bindings
