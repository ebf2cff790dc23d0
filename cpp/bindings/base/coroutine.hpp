#pragma once

#include <span>

#include "base/python_api.hpp"

namespace peercore::bindings {

struct NativeMethod;

/// Makes the awaitable that performs a native method when first stepped (never before), as a coroutine would.
///
/// It passes for a coroutine everywhere asyncio, anyio and inspect look: `send`, `throw`, `close`, `cr_*`, the warning
/// when it is dropped unawaited, the RuntimeError when it is awaited twice. When the native fast path does not apply,
/// the method's Python coroutine function runs instead and is stepped in place. `instance` is the method's self. It
/// and the arguments are borrowed.
[[nodiscard]] PyObject* new_coroutine(NativeMethod& method, PyObject* instance, std::span<PyObject* const> arguments);
/// The same with null for those that are not given.
[[nodiscard]] PyObject* new_coroutine_with_gaps(NativeMethod& method, PyObject* instance,
                                                std::span<PyObject* const> arguments);

/// What `await object` steps, or nothing, with no error set, if the object cannot be awaited.
[[nodiscard]] Ref awaited_iterator(PyObject* object);

/// Raises StopIteration(value), steals `value`, and returns null.
[[nodiscard]] PyObject* stop_iteration(PyObject* value);
/// Raises what `throw(type[, value[, traceback]])` names, and returns null. The caller has checked the count.
PyObject* raise_thrown(PyObject* const* args, Py_ssize_t count);

/// The method `send` of an awaitable whose `am_send` is `Send`.
template <auto Send>
PyObject* send_method(PyObject* object, PyObject* value) {
  PyObject* result = nullptr;
  return Send(object, value, &result) == PYGEN_RETURN ? stop_iteration(result) : result;
}

/// Its `tp_iternext`, which needs no exception to end with None.
template <auto Send>
PyObject* next_slot(PyObject* object) {
  PyObject* result = nullptr;
  if (Send(object, Py_None, &result) == PYGEN_RETURN) {
    if (result != Py_None) {
      return stop_iteration(result);
    }
    Py_CLEAR(result);
  }
  return result;
}

}  // namespace peercore::bindings
