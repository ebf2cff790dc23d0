#pragma once

// The only file that includes pybind11. Bindings that do not use it are listed in registration.hpp.
#include <pybind11/pybind11.h>
#include <pybind11/stl.h>

#include <utility>

#include "base/byte_view.hpp"
#include "base/errors.hpp"
#include "peercore/base/result.hpp"

namespace peercore::bindings {

/// The core's error as a Python exception.
[[noreturn]] inline void throw_error(const Error& error) {
  raise(error);
  throw pybind11::error_already_set();
}

template <class Value>
Value value_or_raise(Result<Value> result) {
  if (!result) {
    throw_error(result.error());
  }
  return std::move(result).value();
}

inline void check(const Result<void>& done) {
  if (!done) {
    throw_error(done.error());
  }
}

/// Takes over a new reference from the C API; raises the Python error that is set if it is null.
inline pybind11::object steal_or_raise(PyObject* object) {
  if (object == nullptr) {
    throw pybind11::error_already_set();
  }
  return pybind11::reinterpret_steal<pybind11::object>(object);
}

/// Raises TypeError for what is not bytes-like.
inline ByteView view_of(const pybind11::handle& object) {
  ByteView view(object.ptr());
  if (!view.ok()) {
    throw pybind11::error_already_set();
  }
  return view;
}

// These run once. Their definitions are marked cold, which keeps the compiler from inlining pybind11 into them.
void register_runtime(pybind11::module_& module);
void register_queue_messages(pybind11::module_& module);
void register_queue_engine(pybind11::module_& module);
void register_identity(pybind11::module_& module);
void register_entry_verifier(pybind11::module_& module);
void register_entry_table(pybind11::module_& module);
void register_certificates(pybind11::module_& module);
void register_url(pybind11::module_& module);
void register_websocket_handshake(pybind11::module_& module);
/// Call it after all classes are registered.
void refuse_pickling(pybind11::module_& module);

void register_loop_io(pybind11::module_& module);
void register_http_peer(pybind11::module_& module);
void register_breaker_state(pybind11::module_& module);

void register_multi_hop(pybind11::module_& module);
void register_node(pybind11::module_& module);
void register_dht(pybind11::module_& module);
void register_route_learning(pybind11::module_& module);
void register_onion(pybind11::module_& module);
void register_relay(pybind11::module_& module);

}  // namespace peercore::bindings
