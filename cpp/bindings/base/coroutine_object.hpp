#pragma once

#include <array>

#include "base/native_method.hpp"

namespace peercore::bindings {

enum class State : unsigned char { created, running, suspended, done };

struct Coroutine {
  PyObject_HEAD
  NativeMethod* method;
  std::array<PyObject*, kMaxArguments> arguments;
  PyObject* inner;  // the Python coroutine that does the work after Step::delegate
  PyObject* origin;
  PyObject* weak_references;
  Coroutine* next_free;
  std::size_t given;  // later ones of `arguments` are null, but for what is kept in the last
  State state;
  bool resumes;    // the operation goes on when `inner` has ended
  bool pooled;     // nothing but its method has to be let go before it is used again
  bool tracked;    // by the garbage collector: only once suspended
  bool finalised;  // CPython runs a finaliser once per allocation, whatever became of the object since
};

[[nodiscard]] inline Coroutine* as_coroutine(PyObject* object) noexcept { return reinterpret_cast<Coroutine*>(object); }
[[nodiscard]] inline PyObject* function_of(const Coroutine* self) noexcept { return self->method->function; }

/// A frame of the coroutine function, for tracebacks and `cr_frame`. New reference, or null with a Python error set.
[[nodiscard]] PyFrameObject* new_frame(const Coroutine* self);

/// Gives an error that the native code raised the frame that a reader expects to see in its traceback. StopIteration
/// would pass for a result, so it leaves as it would leave a coroutine: as the cause of a RuntimeError.
[[gnu::cold]] void add_frame(const Coroutine* self);

/// Where the running code is, at most `depth` frames up, as `cr_origin` shows it. New reference, or null with no error
/// set.
[[nodiscard]] PyObject* collect_origin(int depth);

/// Results as StopIteration are how CPython 3.12 and later await a foreign coroutine. One exception object serves every
/// result, unless somebody caught it and holds it: making a fresh one costs more than the rest of the await. Takes over
/// `value`, or returns false.
[[nodiscard]] bool raise_kept_stop_iteration(PyObject* value);
/// The interpreter has fetched the value when it drops the coroutine: it must not live on in the exception.
void empty_kept_stop_iteration();
[[nodiscard]] bool init_stop_iteration();
void raise_stop_iteration(PyObject* value);

/// How a `throw` that gave no value ended: with a result, which is in the StopIteration that is set, or with an error.
[[nodiscard]] PySendResult fetch_result(PyObject** result);
/// Makes the StopIteration that is set the cause of a RuntimeError, as CPython does where one leaves a coroutine.
void wrap_stop_iteration();
/// Raises what `throw(type[, value[, traceback]])` names, as it would be raised at the start of the function's body.
void raise_thrown(PyObject* const* args, Py_ssize_t count);

[[nodiscard]] PyObject* coroutine_repr(PyObject* object);
extern PyGetSetDef coroutine_getters[];

}  // namespace peercore::bindings
