#pragma once

#include <span>

#include "base/python_api.hpp"

namespace peercore::bindings {

/// Makes a type, kept for as long as the process lives, and puts it into the module under its own name. False with a
/// Python error set.
[[nodiscard]] bool add_type(PyObject* module, PyType_Spec& spec, PyTypeObject*& type);

/// Takes the descriptors of these fields from a type and puts them, as a dict by name, into the module: a dataclass
/// takes what its bases have under a field's name for that field's default, so they have to wait until it is made.
[[nodiscard]] bool set_descriptors_aside(PyObject* module, const char* attribute, PyTypeObject* type,
                                         std::span<const char* const> fields);

/// What is in the module by the interpreter's own interface: the types whose methods are called most, as one through
/// pybind11 takes four times as long, and what needs no more. Files without pybind11 (bindings.hpp) compile in a
/// fraction of the time. False with a Python error set, as all of these.
[[nodiscard]] bool register_raw(PyObject* module);

[[nodiscard]] bool register_cbor(PyObject* module);
[[nodiscard]] bool register_circuit_breaker(PyObject* module);
[[nodiscard]] bool register_distributed_registry(PyObject* module);
[[nodiscard]] bool register_endpoint_limiter(PyObject* module);
[[nodiscard]] bool register_errors(PyObject* module);
[[nodiscard]] bool register_http_exchange(PyObject* module);
[[nodiscard]] bool register_http_pool(PyObject* module);
[[nodiscard]] bool register_json(PyObject* module);
[[nodiscard]] bool register_loop_future(PyObject* module);
[[nodiscard]] bool register_message_router(PyObject* module);
[[nodiscard]] bool register_node_message(PyObject* module);
[[nodiscard]] bool register_rate_limit_config(PyObject* module);
[[nodiscard]] bool register_rate_limiter(PyObject* module);
[[nodiscard]] bool register_registry_entry(PyObject* module);
[[nodiscard]] bool register_snapshot(PyObject* module);
[[nodiscard]] bool register_wakeups(PyObject* module);
[[nodiscard]] bool register_websocket(PyObject* module);

}  // namespace peercore::bindings
