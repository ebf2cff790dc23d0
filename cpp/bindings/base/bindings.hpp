#pragma once

// The only file that includes pybind11. Bindings that do not use it are listed in registration.hpp.
#include <pybind11/pybind11.h>
#include <pybind11/stl.h>

#include <utility>

#include "base/byte_view.hpp"
#include "base/native_type.hpp"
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

/// Raises the Python error that a call of the C API has set, if that call has failed.
inline void throw_unless(bool succeeded) {
  if (!succeeded) {
    throw pybind11::error_already_set();
  }
}

/// Takes over a new reference from the C API; raises the Python error that is set if it is null.
inline pybind11::object steal_or_raise(PyObject* object) {
  throw_unless(object != nullptr);
  return pybind11::reinterpret_steal<pybind11::object>(object);
}

/// Raises TypeError for what is not bytes-like.
inline ByteView view_of(const pybind11::handle& object) {
  ByteView view(object.ptr());
  throw_unless(view.ok());
  return view;
}

/// Adds a method to a type of native_type.hpp. `function` gets self as a handle, which it passes to `checked_cast`.
template <class Object, class Function>
void def_method(const char* name, Function function, const char* doc = "") {
  const pybind11::handle type(reinterpret_cast<PyObject*>(python_type<Object>));
  type.attr(name) = pybind11::cpp_function(function, pybind11::name(name), pybind11::is_method(type), doc);
}

template <class Object>
Object& checked_cast(pybind11::handle object) {
  if (!PyObject_TypeCheck(object.ptr(), python_type<Object>)) {
    throw pybind11::type_error(std::string("expected ") + python_type<Object>->tp_name + ", got " +
                               Py_TYPE(object.ptr())->tp_name);
  }
  return *reinterpret_cast<Object*>(object.ptr());
}

/// For `custom_type_setup`: lets the garbage collector call `traverse` and `clear` of a pybind11 class.
template <class Class>
void enable_gc(PyHeapTypeObject* heap_type) {
  PyTypeObject& type = heap_type->ht_type;
  type.tp_flags |= Py_TPFLAGS_HAVE_GC;
  type.tp_traverse = [](PyObject* self, visitproc visit, void* arg) {
    Py_VISIT(Py_TYPE(self));
    return pybind11::detail::is_holder_constructed(self)
               ? pybind11::cast<Class&>(pybind11::handle(self)).traverse(visit, arg)
               : 0;
  };
  type.tp_clear = [](PyObject* self) {
    if (pybind11::detail::is_holder_constructed(self)) {
      pybind11::cast<Class&>(pybind11::handle(self)).clear();
    }
    return 0;
  };
}

// These run once. Their definitions are marked cold, which keeps the compiler from inlining pybind11 into them.
void register_runtime(pybind11::module_& module);
void register_queue_messages(pybind11::module_& module);
void register_queue_engine(pybind11::module_& module);
void register_schedule(pybind11::module_& module);
void register_database_guard(pybind11::module_& module);
void register_identity(pybind11::module_& module);
void register_entry_verifier(pybind11::module_& module);
void register_entry_table(pybind11::module_& module);
void register_certificates(pybind11::module_& module);
void register_url(pybind11::module_& module);
void register_websocket_handshake(pybind11::module_& module);
void add_agent_store_methods();
void add_websocket_methods();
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
