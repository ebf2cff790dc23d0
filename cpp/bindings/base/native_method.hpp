#pragma once

#include <cstddef>
#include <vector>

#include "base/coroutine.hpp"
#include "base/native_type.hpp"

namespace peercore::bindings {

inline constexpr std::size_t kMaxArguments = 9;              // without self
inline constexpr std::size_t kKeywords = kMaxArguments - 1;  // see NativeOperation::takes_keywords

/// One call of a native method. The operation borrows `self` and the arguments.
struct NativeCall {
  PyObject* self = nullptr;
  std::array<PyObject*, kMaxArguments> arguments{};  ///< in the order of the parameters; null if not given
  PyObject* state = nullptr;  ///< a reference that `run` may leave for `resume`; the coroutine releases it

  template <std::size_t Count>
  [[nodiscard]] std::array<PyObject*, Count> first() const noexcept {
    static_assert(Count <= kMaxArguments);
    return unpack<Count>(arguments.data(), Count);
  }
};

/// How the first step of a native coroutine ended.
enum class Step {
  returned,  ///< `*result` is a new reference
  raised,    ///< a Python error is set
  delegate,  ///< the native fast path does not apply: run the Python coroutine function instead
  await,  ///< the work is in progress: `*result` is a new reference to an iterator that is stepped to its end, as the
          ///< one of an `await` would be; its result is the coroutine's
};

/// Ends an operation with `value`, which is a new reference, or null with a Python error set.
[[nodiscard]] inline Step return_or_raise(PyObject* value, PyObject** result) noexcept {
  *result = value;
  return value != nullptr ? Step::returned : Step::raised;
}

/// A method done natively: its work, and how its arguments are read.
struct NativeOperation {
  /// The name that `@native` is given.
  const char* name;
  /// Does the work. Must not run the event loop.
  Step (*run)(NativeCall& call, PyObject** result);
  /// Called when the coroutine is made, or null. May start loading memory; must have no effect.
  void (*prefetch)(NativeCall& call) = nullptr;
  /// Parameter names after self; the first `required` have no default, the first `positional` may be given by position.
  const char* parameters[kMaxArguments] = {};
  int required = 0;
  int positional = 0;
  /// All parameters are required and positional, and `**kwargs` follows them. It is the argument at `kKeywords`: a dict
  /// that no other call shares, or null.
  bool takes_keywords = false;
  /// A `def` method: the call does the work and returns its result, with no coroutine.
  bool synchronous = false;
  /// Continues the operation when the awaited iterator has ended, and may await another. Null: the iterator's result
  /// is the coroutine's. `value` is that result, borrowed, or null with the Python error set; an error that is not an
  /// Exception must propagate.
  Step (*resume)(NativeCall& call, PyObject* value, PyObject** result) = nullptr;
  /// Called when the coroutine suspends for the first time, or null. It needs `resume`.
  void (*suspended)(NativeCall& call) = nullptr;
};

/// The descriptor that stands in a class for an `async def` method: calling it makes a native coroutine. For a `def`
/// method it runs the operation at once.
///
/// It keeps the Python coroutine function that it decorates and shows that function's code, defaults, annotations and
/// names, which is all that inspect and asyncio ask of a coroutine function. The function also runs when the operation
/// asks for it, when self is of another type, and to report wrong arguments.
struct NativeMethod {
  PyObject_HEAD
  vectorcallfunc vectorcall;
  const NativeOperation* operation;
  PyTypeObject* self_type;     // the operation's
  std::size_t min_count;       // arguments of a call by position, with self
  std::size_t optional_count;  // further ones that it may have
  PyObject* function;
  PyObject* dict;
  PyObject* parameters[kMaxArguments];  // interned names; null past the last

  auto references() noexcept { return std::array{&function}; }
  void clear() { Py_CLEAR(dict); }  // its coroutines still need `function`
  void destroy() {
    for (PyObject* name : parameters) {
      Py_XDECREF(name);
    }
  }
};

/// Calls the Python coroutine function with the arguments of `call`.
[[nodiscard]] PyObject* call_function(const NativeMethod& method, const NativeCall& call);

/// The operations that `NativeMethod` can be given; each component adds its own when it is registered.
struct KnownOperation {
  const NativeOperation* operation;
  PyTypeObject* const* self_type;  ///< any other self goes to the Python function
  bool used;                       ///< a class has a method with this operation
};
[[nodiscard]] std::vector<KnownOperation>& operations();

template <class Self>
void add_operations(std::initializer_list<const NativeOperation*> added) {
  for (const NativeOperation* operation : added) {
    operations().push_back({operation, &python_type<Self>, false});
  }
}

}  // namespace peercore::bindings
