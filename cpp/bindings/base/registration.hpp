#pragma once

#include "base/native_type.hpp"

namespace peercore::bindings {

/// Registers what uses the C API directly: types on hot paths (a call through pybind11 takes four times as long) and
/// simple functions (files without pybind11 compile much faster). Like all below, false with a Python error set.
[[nodiscard]] bool register_raw(PyObject* module);

[[nodiscard]] bool register_agent_records(PyObject* module);
[[nodiscard]] bool register_agent_store(PyObject* module);
[[nodiscard]] bool register_balancer(PyObject* module);
[[nodiscard]] bool register_cbor(PyObject* module);
[[nodiscard]] bool register_circuit_breaker(PyObject* module);
[[nodiscard]] bool register_coroutine(PyObject* module);
[[nodiscard]] bool register_distributed_registry(PyObject* module);
[[nodiscard]] bool register_http_exchange(PyObject* module);
[[nodiscard]] bool register_http_pool(PyObject* module);
[[nodiscard]] bool register_json(PyObject* module);
[[nodiscard]] bool register_loop_future(PyObject* module);
[[nodiscard]] bool register_message_router(PyObject* module);
[[nodiscard]] bool register_native_method(PyObject* module);
[[nodiscard]] bool register_node_message(PyObject* module);
[[nodiscard]] bool register_published_peer(PyObject* module);
[[nodiscard]] bool register_rate_limit_config(PyObject* module);
[[nodiscard]] bool register_rate_limiter(PyObject* module);
[[nodiscard]] bool register_registry_entry(PyObject* module);
[[nodiscard]] bool register_snapshot(PyObject* module);
[[nodiscard]] bool register_wakeups(PyObject* module);
[[nodiscard]] bool register_websocket(PyObject* module);

}  // namespace peercore::bindings
