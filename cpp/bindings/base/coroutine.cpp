// An async method written in C++ must return an object that asyncio and inspect accept as a coroutine. Most calls
// finish without waiting, so that object must also be cheap. This file implements it: NativeCoroutine.
//
// A NativeMethod pairs a C++ operation with a Python coroutine function. The first `send` runs the operation, which
// returns, raises, awaits an object (Step::await), or leaves the call to the Python function (Step::delegate). In the
// last two cases, `send`, `throw` and `close` are forwarded to `inner`.

#include "base/coroutine.hpp"

#include <array>
#include <cstddef>
#include <utility>

#include "base/native_method.hpp"
#include "base/registration.hpp"
#include "peercore/base/assert.hpp"

namespace peercore::bindings {
namespace {

// State      Holds                                           Next
// created    `call`                                          running; done by `throw` or `close`
// running    whatever the step needs                         suspended or done
// suspended  `inner`, and `call` if the operation resumes    running
// done       neither
//
// The garbage collector tracks a coroutine from its first suspension. A tracked one is not in the pool.
enum class State : unsigned char { created, running, suspended, done };

struct Coroutine {
  PyObject_HEAD
  NativeMethod* method;
  NativeCall call;  // owns its references
  // What is being awaited: the operation's iterator after Step::await, or the Python coroutine after Step::delegate.
  PyObject* inner;
  PyObject* origin;
  PyObject* weak_references;
  Coroutine* next_free;
  std::size_t argument_count;  // the later arguments of `call` are null
  State state;
  // Counted in `pool_size_`, whether free or in use. Such an object is untracked and has no `origin`.
  bool pooled;

  // Whether the operation's `resume` must be called when `inner` ends. Meaningful after the first step, which keeps
  // `call` only in that case. Otherwise the outcome of `inner` is that of this coroutine.
  [[nodiscard]] bool resumes() const noexcept { return call.self != nullptr; }

  [[gnu::always_inline]] void drop_call() {
    const std::size_t count = argument_count;
    Py_CLEAR(call.self);
#pragma GCC unroll 16
    for (std::size_t i = 0; i < kMaxArguments; ++i) {
      if (i == count) {
        break;
      }
      Py_CLEAR(call.arguments[i]);
    }
    if (call.state != nullptr) [[unlikely]] {
      Py_CLEAR(call.state);
    }
  }

  // Hooks for the generic type slots that `add_type` installs. Those visit the fields in `references` themselves, so
  // `traverse` must show the garbage collector only the other references.
  auto references() noexcept { return std::array{&inner, &origin}; }
  int traverse(visitproc visit, void* arg) const {
    for (PyObject* argument : call.arguments) {
      Py_VISIT(argument);
    }
    Py_VISIT(call.self);
    Py_VISIT(call.state);
    Py_VISIT(method);
    return 0;
  }
  void clear() {
    drop_call();
    clear_references(*this);
  }
  void destroy() {
    if (state != State::done) {
      drop_call();
    }
    Py_CLEAR(method);
  }
};

[[nodiscard]] inline Coroutine* as_coroutine(PyObject* object) noexcept { return reinterpret_cast<Coroutine*>(object); }
[[nodiscard]] inline PyObject* function_of(const Coroutine* self) noexcept { return self->method->function; }

// The pool saves an allocation per call. `first_free_` heads the list of its free objects. `pool_size_` also counts its
// objects that are in use, so the usual call takes and returns one without updating the count. An object that needs
// more cleanup, such as one that suspends, leaves the pool and may rejoin in `dealloc_slow`.
//
// An object whose finalizer ran is never reused: CPython runs it once per allocation, so a recycled object would lose
// its "never awaited" warning.
constexpr int kPoolSize = 64;
Coroutine* first_free_ = nullptr;
int pool_size_ = 0;

void join_pool(Coroutine* self) noexcept {
  self->pooled = pool_size_ < kPoolSize && PyObject_GC_IsFinalized(&self->ob_base) == 0;
  pool_size_ += self->pooled ? 1 : 0;
}

void leave_pool(Coroutine* self) noexcept { pool_size_ -= std::exchange(self->pooled, false) ? 1 : 0; }

// ---- results and errors

// Call this after `throw` has raised. Turns a StopIteration into `*result`, and leaves any other error set.
PySendResult fetch_result(PyObject** result) {
  if (PyErr_ExceptionMatches(PyExc_StopIteration) == 0) {
    return PYGEN_ERROR;
  }
  const Ref stop = take_exception();
  *result = Py_XNewRef(stop_iteration_value(stop.get()));
  return PYGEN_RETURN;
}

// Makes the StopIteration that is set the cause of a RuntimeError, as CPython does when one leaves a coroutine.
void wrap_stop_iteration() {
  const Ref stop = take_exception();
  Ref error = Ref::steal(PyObject_CallFunction(PyExc_RuntimeError, "s", "coroutine raised StopIteration"));
  if (error) {
    PyException_SetCause(error.get(), Py_NewRef(stop.get()));
    PyException_SetContext(error.get(), Py_NewRef(stop.get()));
    PyErr_SetRaisedException(error.release());
  }
}

// ---- introspection: Tasks, debuggers and inspect see what a Python coroutine shows

// A frame of the coroutine function, for tracebacks and `cr_frame`. New reference, or null with a Python error set.
PyFrameObject* new_frame(const Coroutine* self) {
  return PyFrame_New(PyThreadState_Get(), reinterpret_cast<PyCodeObject*>(PyFunction_GetCode(function_of(self))),
                     PyFunction_GetGlobals(function_of(self)), nullptr);
}

PyObject* function_attribute(PyObject* object, void* name) {
  return PyObject_GetAttrString(function_of(as_coroutine(object)), static_cast<const char*>(name));
}

PyObject* get_running(PyObject* object, void* /*unused*/) {
  return PyBool_FromLong(as_coroutine(object)->state == State::running);
}

PyObject* get_suspended(PyObject* object, void* /*unused*/) {
  return PyBool_FromLong(as_coroutine(object)->state == State::suspended);
}

PyObject* get_state(PyObject* object, void* /*unused*/) {
  static constexpr std::array kNames{"CORO_CREATED", "CORO_RUNNING", "CORO_SUSPENDED", "CORO_CLOSED"};
  return PyUnicode_FromString(kNames.at(static_cast<std::size_t>(as_coroutine(object)->state)));
}

// Whether a Python coroutine does the rest of the work, and so has the frame to show.
bool delegates(const Coroutine* self) noexcept {
  return self->inner != nullptr && !self->resumes() && PyCoro_CheckExact(self->inner);
}

PyObject* get_awaited(PyObject* object, void* /*unused*/) {
  const Coroutine* self = as_coroutine(object);
  if (self->inner == nullptr) {
    return Py_NewRef(Py_None);
  }
  return delegates(self) ? PyObject_GetAttrString(self->inner, "cr_await") : Py_NewRef(self->inner);
}

PyObject* get_origin(PyObject* object, void* /*unused*/) {
  PyObject* origin = as_coroutine(object)->origin;
  return Py_NewRef(origin != nullptr ? origin : Py_None);
}

PyObject* get_frame(PyObject* object, void* /*unused*/) {
  const Coroutine* self = as_coroutine(object);
  if (delegates(self)) {
    return PyObject_GetAttrString(self->inner, "cr_frame");
  }
  if (self->state == State::done) {
    return Py_NewRef(Py_None);
  }
  return reinterpret_cast<PyObject*>(new_frame(self));
}

// inspect.iscoroutine, and so every framework that uses it, asks isinstance(x, types.CoroutineType).
PyObject* get_class(PyObject* /*object*/, void* /*unused*/) {
  return Py_NewRef(reinterpret_cast<PyObject*>(&PyCoro_Type));
}

char kName[] = "__name__";
char kQualname[] = "__qualname__";
char kCode[] = "__code__";

// Adds the coroutine function's frame to the traceback of an error that native code raised. StopIteration would be
// mistaken for a result, so it is wrapped.
[[gnu::cold]] [[gnu::noinline]] void add_frame(const Coroutine* self) {
  PyFrameObject* frame = nullptr;
  {
    const SavedError saved;
    frame = new_frame(self);
  }
  if (frame != nullptr) {
    PyTraceBack_Here(frame);
    Py_DECREF(frame);
  }
  if (PyErr_ExceptionMatches(PyExc_StopIteration) != 0) {
    wrap_stop_iteration();
  }
}

// sys.set_coroutine_origin_tracking_depth (asyncio's debug mode): frames as (file, line, function).
[[gnu::cold]] [[gnu::noinline]] PyObject* collect_origin(int depth) {
  const Ref frames = Ref::steal(PyList_New(0));
  PyFrameObject* frame = PyEval_GetFrame();
  Py_XINCREF(frame);
  for (int i = 0; frames && frame != nullptr && i < depth; ++i) {
    PyCodeObject* code = PyFrame_GetCode(frame);
    const Ref entry =
        Ref::steal(Py_BuildValue("(OiO)", code->co_filename, PyFrame_GetLineNumber(frame), code->co_name));
    Py_DECREF(code);
    if (!entry || PyList_Append(frames.get(), entry.get()) < 0) {
      break;
    }
    PyFrameObject* back = PyFrame_GetBack(frame);
    Py_SETREF(frame, back);
  }
  Py_XDECREF(frame);
  PyErr_Clear();
  return frames ? PyList_AsTuple(frames.get()) : nullptr;
}

PyObject* coroutine_repr(PyObject* object) {
  const Ref name = Ref::steal(function_attribute(object, kQualname));
  return name ? PyUnicode_FromFormat("<coroutine object %S at %p>", name.get(), object) : nullptr;
}

PyGetSetDef coroutine_getters[] = {
    {"__name__", function_attribute, nullptr, "Name of the coroutine function.", kName},
    {"__qualname__", function_attribute, nullptr, "Qualified name of the coroutine function.", kQualname},
    {"cr_code", function_attribute, nullptr, "Code object of the coroutine function.", kCode},
    {"cr_running", get_running, nullptr, "True while a step is being taken.", nullptr},
    {"cr_suspended", get_suspended, nullptr, "True while waiting for an awaited object.", nullptr},
    {"cr_state", get_state, nullptr, "What inspect.getcoroutinestate returns.", nullptr},
    {"cr_await", get_awaited, nullptr, "The object being awaited, or None.", nullptr},
    {"cr_origin", get_origin, nullptr, "Where it was created, when origin tracking is on, or None.", nullptr},
    {"cr_frame", get_frame, nullptr, "A frame of the coroutine function, or None once finished.", nullptr},
    {"__class__", get_class, nullptr, "types.CoroutineType, for inspect.iscoroutine.", nullptr}};

// ---- stepping

[[gnu::cold]] PySendResult fail(PyObject* exception, const char* message) {
  PyErr_SetString(exception, message);
  return PYGEN_ERROR;
}

PySendResult end_step(Coroutine* self, PySendResult outcome) {
  if (outcome == PYGEN_NEXT) {
    PEERCORE_ASSERT(self->state == State::running && self->inner != nullptr);
    self->state = State::suspended;
  } else {
    self->state = State::done;
    Py_CLEAR(self->inner);
  }
  return outcome;
}

// PyIter_Send, without its detour for a coroutine.
PySendResult send_to(PyObject* inner, PyObject* value, PyObject** result) {
  if (PyCoro_CheckExact(inner)) [[likely]] {
    return PyCoro_Type.tp_as_async->am_send(inner, value, result);
  }
  // Native coroutines may await each other with no Python frame in between, whose depth the interpreter would count.
  if (Py_EnterRecursiveCall(" while awaiting") != 0) {
    return PYGEN_ERROR;
  }
  const PySendResult outcome = PyIter_Send(inner, value, result);
  Py_LeaveRecursiveCall();
  return outcome;
}

// The awaited object has finished, with `*result` or the error that is set. The operation continues and may await
// another.
PySendResult resume(Coroutine* self, PySendResult outcome, PyObject** result) {
  while (outcome != PYGEN_NEXT) {
    const Ref value = Ref::steal(std::exchange(*result, nullptr));
    const Step step = self->method->operation->resume(self->call, value.get(), result);
    if (step != Step::await) [[likely]] {
      if (step == Step::raised) {
        add_frame(self);
      }
      self->drop_call();
      return step == Step::returned ? PYGEN_RETURN : PYGEN_ERROR;
    }
    Py_XSETREF(self->inner, std::exchange(*result, nullptr));
    outcome = send_to(self->inner, Py_None, result);
  }
  return outcome;
}

PySendResult step_inner(Coroutine* self, PyObject* value, PyObject** result) {
  self->state = State::running;
  const PySendResult outcome = send_to(self->inner, value, result);
  return end_step(self, self->resumes() ? resume(self, outcome, result) : outcome);
}

// The operation's first step has not given the result.
[[gnu::noinline]] [[gnu::flatten]] PySendResult continue_after_first_step(Coroutine* self, Step step,
                                                                          PyObject** result) {
  const NativeMethod& method = *self->method;
  if (step == Step::raised) [[unlikely]] {
    add_frame(self);
    self->drop_call();
    return end_step(self, PYGEN_ERROR);
  }
  self->inner = step == Step::await ? std::exchange(*result, nullptr) : call_function(method, self->call);
  if (step != Step::await || method.operation->resume == nullptr) {
    self->drop_call();
  }
  const PySendResult outcome = self->inner != nullptr ? step_inner(self, Py_None, result) : end_step(self, PYGEN_ERROR);
  if (outcome == PYGEN_NEXT) {
    leave_pool(self);
    PyObject_GC_Track(self);
    if (self->resumes() && method.operation->suspended != nullptr) {
      method.operation->suspended(self->call);
    }
  }
  return outcome;
}

// Any step but a valid first one.
[[gnu::noinline]] PySendResult send_later(Coroutine* self, PyObject* value, PyObject** result) {
  switch (self->state) {
    case State::created:
      return fail(PyExc_TypeError, "can't send non-None value to a just-started coroutine");
    case State::suspended:
      PEERCORE_ASSERT(!self->pooled);
      return step_inner(self, value, result);
    case State::running:
      return fail(PyExc_ValueError, "coroutine already executing");
    case State::done:
      break;
  }
  return fail(PyExc_RuntimeError, "cannot reuse already awaited coroutine");
}

// Rare cases are in separate functions, so that this one has few registers to save.
PySendResult coroutine_send(PyObject* object, PyObject* value, PyObject** result) {
  Coroutine* self = as_coroutine(object);
  *result = nullptr;
  if (self->state != State::created || value != Py_None) [[unlikely]] {
    return send_later(self, value, result);
  }
  self->state = State::running;
  if (const Step step = self->method->operation->run(self->call, result); step != Step::returned) {
    return continue_after_first_step(self, step, result);
  }
  self->drop_call();  // a finished Task keeps this object, which the garbage collector does not know
  self->state = State::done;
  return PYGEN_RETURN;
}

PyObject* coroutine_next(PyObject* object) {
  PyObject* result = nullptr;
  const PySendResult outcome = coroutine_send(object, Py_None, &result);
  if (outcome == PYGEN_RETURN) {
    if (result == Py_None) {
      Py_DECREF(result);
      return nullptr;  // tp_iternext's own way to end with None
    }
    raise_bare_stop_iteration(std::exchange(result, nullptr));
  }
  return result;
}

// ---- throw and close

// A method that an iterator need not have to be awaited. Nothing, with no error set, if it is missing.
Ref optional_method(PyObject* iterator, const char* name) {
  PyObject* found = nullptr;
  PyObject_GetOptionalAttrString(iterator, name, &found);
  return Ref::steal(found);
}

PyObject* throw_into_inner(Coroutine* self, PyObject* const* args, Py_ssize_t count) {
  self->state = State::running;
  PyObject* result = nullptr;
  PySendResult outcome = PYGEN_ERROR;
  const Ref throw_method = optional_method(self->inner, "throw");
  if (throw_method) {
    result = PyObject_Vectorcall(throw_method.get(), args, static_cast<std::size_t>(count), nullptr);
    outcome = result != nullptr ? PYGEN_NEXT : fetch_result(&result);
  } else if (PyErr_Occurred() == nullptr) {
    raise_thrown(args, count);
  }
  outcome = end_step(self, self->resumes() ? resume(self, outcome, &result) : outcome);
  return outcome == PYGEN_RETURN ? stop_iteration(result) : result;
}

PyObject* method_throw(PyObject* object, PyObject* const* args, Py_ssize_t count) {
  Coroutine* self = as_coroutine(object);
  if (!check_count("throw", count, 1, 3)) {
    return nullptr;
  }
  switch (self->state) {
    case State::created:
      raise_thrown(args, count);
      add_frame(self);
      self->drop_call();
      end_step(self, PYGEN_ERROR);
      return nullptr;
    case State::suspended:
      return throw_into_inner(self, args, count);
    case State::running:
      fail(PyExc_ValueError, "coroutine already executing");
      return nullptr;
    case State::done:
      break;
  }
  fail(PyExc_RuntimeError, "cannot reuse already awaited coroutine");
  return nullptr;
}

// Resumes the operation with GeneratorExit so that it releases what it holds, as a `finally` block does when a Python
// coroutine is closed. Its outcome is discarded. An error that was set before the call is preserved.
void abandon(Coroutine* self) {
  const SavedError saved;
  PyErr_SetNone(PyExc_GeneratorExit);
  PyObject* result = nullptr;
  static_cast<void>(resume(self, PYGEN_ERROR, &result));
  Py_XDECREF(result);
}

PyObject* method_close(PyObject* object, PyObject* /*unused*/) {
  Coroutine* self = as_coroutine(object);
  if (self->state == State::running) {
    fail(PyExc_ValueError, "coroutine already executing");
    return nullptr;
  }
  Ref closed = Ref::share(Py_None);
  if (self->state == State::suspended) {
    self->state = State::running;
    const Ref close = optional_method(self->inner, "close");
    if (close || PyErr_Occurred() != nullptr) {
      closed = close ? Ref::steal(PyObject_CallNoArgs(close.get())) : Ref();
    }
    if (self->resumes()) {
      abandon(self);
    }
  }
  self->drop_call();
  end_step(self, PYGEN_RETURN);
  return closed ? Py_NewRef(Py_None) : nullptr;
}

PyObject* coroutine_await(PyObject* object) {
  const Coroutine* self = as_coroutine(object);
  if (self->state == State::running || self->state == State::suspended) {
    fail(PyExc_RuntimeError, "coroutine is being awaited already");
    return nullptr;
  }
  return Py_NewRef(object);
}

// Returns a separate iterable for `yield from coroutine.__await__()`. The coroutine itself is deliberately not
// iterable: otherwise `for x in method()`, with `await` forgotten, would run it instead of raising TypeError.
PyObject* method_await(PyObject* object, PyObject* /*unused*/) {
  const Ref module = Ref::steal(PyImport_ImportModule("peercore.base.native"));
  return module ? PyObject_CallMethod(module.get(), "steps_of", "O", object) : nullptr;
}

// ---- lifetime

// A coroutine that never started warns, and one whose operation resumes is closed. Otherwise `inner` finalizes itself.
bool needs_finalizer(const Coroutine* self) noexcept {
  return self->state == State::created || (self->state == State::suspended && self->resumes());
}

// Called by the collector too, for a coroutine that was suspended in a cycle.
void coroutine_finalize(PyObject* object) {
  Coroutine* self = as_coroutine(object);
  leave_pool(self);
  if (needs_finalizer(self)) {
    const SavedError saved;
    if (!Ref::steal(self->state == State::suspended ? method_close(object, nullptr) : warn_unawaited(object))) {
      PyErr_WriteUnraisable(object);
    }
  }
}

void recycle(Coroutine* self) noexcept { self->next_free = std::exchange(first_free_, self); }

[[gnu::noinline]] void dealloc_slow(PyObject* object) {
  Coroutine* self = as_coroutine(object);
  if (needs_finalizer(self)) [[unlikely]] {
    if (PyObject_CallFinalizerFromDealloc(object) < 0) {
      return;  // the warning's handler kept it
    }
  }
  leave_pool(self);
  PEERCORE_ASSERT(self->state != State::running && pool_size_ >= 0);
  destroy_object<Coroutine>(object);
  PEERCORE_ASSERT(self->call.self == nullptr && self->call.state == nullptr);
  join_pool(self);
  if (self->pooled) {
    recycle(self);
  } else {
    free_object(object);
  }
}

// Most coroutines finish in their first step and hold nothing but their method.
void coroutine_dealloc(PyObject* object) {
  Coroutine* self = as_coroutine(object);
  if (self->state != State::done || !self->pooled || self->weak_references != nullptr) [[unlikely]] {
    dealloc_slow(object);
    return;
  }
  // This Ref releases the method at the end of the scope. `fill` overwrites the stale pointer on reuse.
  const Ref method = Ref::steal(reinterpret_cast<PyObject*>(self->method));
  recycle(self);
}

PyMethodDef methods[] = {
    {"send", send_method<coroutine_send>, METH_O,
     "send(value): resume, or start with None. Raises StopIteration with the result."},
    {"throw", method(method_throw), METH_FASTCALL, "throw(type[, value[, traceback]]): raise inside the coroutine."},
    {"close", method_close, METH_NOARGS, "close(): end the coroutine without running it further."},
    {"__await__", method_await, METH_NOARGS | METH_COEXIST, "Return an iterator that runs the coroutine."}};

[[gnu::cold]] [[gnu::noinline]] PyObject* record_origin(Coroutine* self, int depth) {
  leave_pool(self);
  self->origin = collect_origin(depth);
  return reinterpret_cast<PyObject*>(self);
}

[[gnu::cold]] [[gnu::noinline]] Coroutine* allocate() {
  Coroutine* self = new_untracked<Coroutine>();
  if (self != nullptr) {
    join_pool(self);
  }
  return self;
}

// Initializes a new or reused coroutine for one call. With `Gaps`, `arguments` may contain nulls, which stand for
// arguments that the caller omitted. Without it, the null checks are saved.
template <bool Gaps>
[[gnu::always_inline]] inline PyObject* fill(Coroutine* self, NativeMethod& method, PyObject* instance,
                                             std::span<PyObject* const> arguments) {
  Py_INCREF(&method);
  self->method = &method;
  self->argument_count = arguments.size();
  self->call.self = Py_NewRef(instance);
#pragma GCC unroll 16
  for (std::size_t i = 0; i < kMaxArguments; ++i) {
    if (i == arguments.size()) {
      break;
    }
    self->call.arguments[i] = Gaps ? Py_XNewRef(arguments[i]) : Py_NewRef(arguments[i]);
  }
  self->state = State::created;
  if (method.operation->prefetch != nullptr) [[unlikely]] {
    method.operation->prefetch(self->call);
  }
  const int depth = origin_tracking_depth();
  return depth > 0 ? record_origin(self, depth) : reinterpret_cast<PyObject*>(self);
}

Coroutine* reuse() noexcept {
  Coroutine* self = std::exchange(first_free_, first_free_->next_free);
  revive(reinterpret_cast<PyObject*>(self));
  return self;
}

}  // namespace

[[gnu::noinline]] PyObject* new_coroutine_with_gaps(NativeMethod& method, PyObject* instance,
                                                    std::span<PyObject* const> arguments) {
  Coroutine* self = first_free_ != nullptr ? reuse() : allocate();
  return self != nullptr ? fill<true>(self, method, instance, arguments) : nullptr;
}

PyObject* new_coroutine(NativeMethod& method, PyObject* instance, std::span<PyObject* const> arguments) {
  if (first_free_ == nullptr) [[unlikely]] {
    return new_coroutine_with_gaps(method, instance, arguments);
  }
  return fill<false>(reuse(), method, instance, arguments);
}

Ref awaited_iterator(PyObject* object) {
  if (PyCoro_CheckExact(object) || Py_TYPE(object) == python_type<Coroutine>) {
    return Ref::share(object);
  }
  const PyAsyncMethods* async = Py_TYPE(object)->tp_as_async;
  if (async != nullptr && async->am_await != nullptr) {
    return Ref::steal(async->am_await(object));
  }
  if (PyGen_CheckExact(object)) {  // of a function under types.coroutine
    const Ref code = Ref::steal(PyObject_GetAttrString(object, "gi_code"));
    const auto* flags = reinterpret_cast<PyCodeObject*>(code.get());
    return flags != nullptr && (flags->co_flags & CO_ITERABLE_COROUTINE) != 0 ? Ref::share(object) : Ref();
  }
  return {};
}

PyObject* stop_iteration(PyObject* value) {
  const Ref result = Ref::steal(value);
  // As an instance: PyErr_SetObject would unpack a tuple result into the exception's arguments.
  if (const Ref stop = Ref::steal(PyObject_CallOneArg(PyExc_StopIteration, value))) {
    PyErr_SetObject(PyExc_StopIteration, stop.get());
  }
  return nullptr;
}

PyObject* raise_thrown(PyObject* const* args, Py_ssize_t count) {
  auto [thrown, value, traceback] = unpack<3>(args, count);
  value = value != Py_None ? value : nullptr;
  traceback = traceback != Py_None ? traceback : nullptr;
  if (traceback != nullptr && !PyTraceBack_Check(traceback)) {
    PyErr_SetString(PyExc_TypeError, "throw() third argument must be a traceback object");
  } else if (PyExceptionClass_Check(thrown)) {
    PyErr_Restore(Py_NewRef(thrown), Py_XNewRef(value), Py_XNewRef(traceback));
  } else if (!PyExceptionInstance_Check(thrown)) {
    PyErr_Format(PyExc_TypeError, "exceptions must be classes or instances deriving from BaseException, not %s",
                 Py_TYPE(thrown)->tp_name);
  } else if (value != nullptr) {
    PyErr_SetString(PyExc_TypeError, "instance exception may not have a separate value");
  } else {
    PyErr_Restore(Py_NewRef(PyExceptionInstance_Class(thrown)), Py_NewRef(thrown),
                  traceback != nullptr ? Py_NewRef(traceback) : PyException_GetTraceback(thrown));
  }
  return nullptr;
}

bool register_coroutine(PyObject* module) {
  return add_type<Coroutine>(module, {.name = "peercore._core.NativeCoroutine",
                                      .flags = Py_TPFLAGS_DISALLOW_INSTANTIATION | Py_TPFLAGS_IMMUTABLETYPE,
                                      .dealloc = coroutine_dealloc,
                                      .methods = methods,
                                      .getters = coroutine_getters,
                                      .slots = {{Py_tp_finalize, slot(coroutine_finalize)},
                                                {Py_tp_repr, slot(coroutine_repr)},
                                                {Py_tp_iternext, slot(coroutine_next)},
                                                {Py_am_await, slot(coroutine_await)},
                                                {Py_am_send, slot(coroutine_send)}}});
}

}  // namespace peercore::bindings
