#pragma once

#include <span>

#include "base/python_api.hpp"

namespace peercore::bindings {

struct NativeMethod;

/// Makes the awaitable that performs a native method when first stepped (never before), as a coroutine would.
///
/// It passes for a coroutine everywhere asyncio, anyio and inspect look: `send`, `throw`, `close`, `cr_*`, the warning
/// when it is dropped unawaited, the RuntimeError when it is awaited twice. When the native fast path does not apply,
/// the method's Python coroutine function runs instead and is stepped in place. `arguments`: borrowed, self and then
/// the others, kMaxArguments at most.
[[nodiscard]] PyObject* new_coroutine(NativeMethod& method, std::span<PyObject* const> arguments);
/// The same with null for those that are not given.
[[nodiscard]] PyObject* new_coroutine_with_gaps(NativeMethod& method, std::span<PyObject* const> arguments);

/// What `await object` steps, or nothing, with no error set, if the object cannot be awaited.
[[nodiscard]] Ref awaited_iterator(PyObject* object);

[[nodiscard]] int init_coroutine_type();

/// Ends a `tp_iternext` whose result is `value`, whose reference it steals. Always null.
[[nodiscard]] PyObject* stop_iteration(PyObject* value);

/// The type of `new_coroutine`'s objects (borrowed).
[[nodiscard]] PyTypeObject* coroutine_type() noexcept;

}  // namespace peercore::bindings
