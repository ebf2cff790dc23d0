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

/// Registers what uses the C API directly: types on hot paths (a call through pybind11 takes four times as long) and
/// simple functions (files without pybind11 compile much faster). Like all below, false with a Python error set.
[[nodiscard]] bool register_raw(PyObject* module);

[[nodiscard]] bool register_agent_records(PyObject* module);
[[nodiscard]] bool register_agent_store(PyObject* module);
[[nodiscard]] bool register_cbor(PyObject* module);
[[nodiscard]] bool register_circuit_breaker(PyObject* module);
[[nodiscard]] bool register_distributed_registry(PyObject* module);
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
