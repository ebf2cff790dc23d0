#pragma once

#include "base/native_method.hpp"

namespace peercore::bindings {

/// Awaits what a plain or async callable has returned, if it is awaitable, and then goes on with `Resume`.
template <auto Resume>
Step await_then(Ref returned, NativeCall& call, PyObject** result) {
  Ref awaited = !returned                           ? Ref()
                : PyCoro_CheckExact(returned.get()) ? Ref::share(returned.get())
                                                    : awaited_iterator(returned.get());
  if (!awaited) {
    return Resume(call, PyErr_Occurred() == nullptr ? returned.get() : nullptr, result);
  }
  *result = awaited.release();
  return Step::await;
}

}  // namespace peercore::bindings
