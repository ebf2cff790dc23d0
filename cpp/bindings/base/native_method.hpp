#pragma once

#include <cstddef>
#include <vector>

#include "base/coroutine.hpp"

namespace peercore::bindings {

inline constexpr int kMaxArguments = 8;

/// How the first step of a native coroutine ended.
enum class Step {
  returned,  ///< `*result` is a new reference
  raised,    ///< a Python error is set
  delegate,  ///< the native fast path does not apply: run the Python coroutine function instead
  await,  ///< the work is in progress: `*result` is a new reference to an iterator that is stepped to its end, as the
          ///< one of an `await` would be; its result is the coroutine's
};

/// A method done natively: its work, and how its arguments are read.
struct NativeOperation {
  /// The name that `@native` is given.
  const char* name;
  /// Does the work. `arguments[0]` is self, those not given are null. Must not run the event loop.
  Step (*run)(PyObject* const* arguments, PyObject** result);
  /// Called when the coroutine is made, or null. May start loading memory; must have no effect.
  void (*expect)(PyObject* const* arguments) = nullptr;
  /// Type that `arguments[0]` must have; anything else goes to the Python coroutine function.
  PyTypeObject* (*self_type)();
  /// Parameter names after self; the first `required` have no default, the first `positional` may be given by position.
  const char* parameters[kMaxArguments - 1] = {};
  int required = 0;
  int positional = 0;
  /// A plain `def` method: the call does the work and gives its result, with no coroutine.
  bool plain = false;
  /// What follows when the thing that `run` gave to await has ended, or null: then its result is the coroutine's.
  /// `value` is that result, borrowed, or null with the Python error set; an error that is not an Exception must
  /// propagate. May give another thing to await, and finds in the last of `arguments` what was kept there (`keep`).
  Step (*resume)(PyObject* const* arguments, PyObject* value, PyObject** result) = nullptr;
  /// Called when the coroutine suspends for the first time, or null. Only beside `resume`.
  void (*suspended)(PyObject* const* arguments) = nullptr;
};

/// The descriptor that stands in a class for an `async def` method: calling it makes a native coroutine. (Or for a
/// plain one, which it just calls.)
///
/// It keeps the Python coroutine function that it decorates and shows that function's code, defaults, annotations and
/// names, which is all that inspect and asyncio ask of a coroutine function. The function also runs when the operation
/// asks for it, when self is of another type, and to report wrong arguments.
struct NativeMethod {
  PyObject_HEAD
  vectorcallfunc vectorcall;
  const NativeOperation* operation;
  PyTypeObject* self_type;  // the operation's
  std::size_t fewest;       // arguments of a call by position, with self
  std::size_t optional;     // further ones that it may have
  PyObject* function;
  PyObject* dict;
  PyObject* parameters[kMaxArguments - 1];  // interned names; null past the last
};

/// Leaves `state` to the coroutine until its end, for `resume`. Only for operations that have that, and a place free
/// after their parameters.
inline void keep(PyObject* const* arguments, Ref state) noexcept {
  // The operation sees its coroutine's own array, through a const pointer.
  const_cast<PyObject**>(arguments)[kMaxArguments - 1] = state.release();
}
[[nodiscard]] inline PyObject* kept(PyObject* const* arguments) noexcept { return arguments[kMaxArguments - 1]; }

/// Calls the Python coroutine function with arguments laid out as for `NativeOperation::run`.
[[nodiscard]] PyObject* call_function(const NativeMethod& method, PyObject* const* arguments);

/// The operations that `NativeMethod` can be given; each component adds its own when it is registered.
struct KnownOperation {
  const NativeOperation* operation;
  bool used;  ///< a class has a method that does it
};
[[nodiscard]] std::vector<KnownOperation>& operations();
void add_operation(const NativeOperation& operation);

[[nodiscard]] int init_native_method_type();
[[nodiscard]] PyTypeObject* native_method_type() noexcept;

}  // namespace peercore::bindings
