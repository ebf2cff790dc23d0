// Every request needs a future, and asyncio.Future pays for one `call_soon` per callback. LoopFuture follows the same
// protocol, but queues its callbacks in the loop's Wakeups object (wakeups.hpp), which runs them in batches. Use it
// only on the loop's thread.

#include "base/loop_future.hpp"

#include <algorithm>
#include <array>
#include <cstddef>
#include <utility>

#include "base/coroutine.hpp"
#include "base/registration.hpp"
#include "base/wakeups.hpp"
#include "peercore/base/assert.hpp"

namespace peercore::bindings {
namespace {

PyObject* context_name_ = nullptr;

// State          `value`                              Next
// pending        null                                 finished, failed_unseen or cancelled
// finished       the result
// failed_unseen  an exception, not yet retrieved      failed, once it is retrieved or reported
// failed         the exception
// cancelled      the message of `cancel`, or None
//
// Only a pending future has callbacks and a source.
enum class State : unsigned char { pending, finished, failed_unseen, failed, cancelled };

struct LoopFuture {
  PyObject_HEAD
  PyObject* weak_references;
  PyObject* loop;
  // The queue that runs the callbacks, shared with other futures of the loop.
  PyObject* wakeups;
  PyObject* value;
  PyObject* callback;  // the first callback and its context: most futures have no other
  PyObject* context;
  PyObject* more_callbacks;  // list of (callback, context), or null
  // What this future waits for, or null. Cancelling the future calls its `cancel()` too.
  PyObject* source;
  State state;
  // asyncio's `_asyncio_future_blocking`: tells a Task that the future was yielded by `await`.
  char blocking;
  // If the loop's I/O callback completes this future, an awaiting Task resumes at the end of that callback (`end_turn`)
  // instead of in the loop's next iteration.
  bool direct;

  auto references() noexcept {
    return std::array{&loop, &wakeups, &value, &callback, &context, &more_callbacks, &source};
  }
};

LoopFuture* as_future(PyObject* object) noexcept { return reinterpret_cast<LoopFuture*>(object); }

// There is a future for each request, so their memory is reused, unless the finaliser ran. CPython runs it once per
// allocation, so a recycled future would not report an unretrieved exception.
constexpr std::size_t kFreeListSize = 128;
std::array<LoopFuture*, kFreeListSize> free_list_;
std::size_t free_count_ = 0;

PyObject* raise_invalid_state(const char* message) {
  static PyObject* invalid_state = nullptr;
  if (PyObject* type = import_cached(invalid_state, "asyncio.exceptions", "InvalidStateError")) {
    PyErr_SetString(type, message);
  }
  return nullptr;
}

// ---- completion

// Queues the callback. It never runs during this call, even with `direct`.
void wake(LoopFuture* self, PyObject* callback, PyObject* context) noexcept {
  Wakeup wakeup{Ref::share(callback), Ref::share(context), Ref::share(reinterpret_cast<PyObject*>(self))};
  (self->direct ? wake_directly : wake_soon)(self->wakeups, self->loop, std::move(wakeup));
}

// Sets the final state and queues the callbacks. Steals the reference to `value`. Scheduling a callback or releasing a
// reference may run Python code that uses this future, so all fields are updated first.
void complete(LoopFuture* self, State state, PyObject* value) noexcept {
  PEERCORE_ASSERT(self->state == State::pending && self->value == nullptr && state != State::pending);
  self->state = state;
  self->value = value;
  const Ref source = Ref::steal(std::exchange(self->source, nullptr));
  const Ref callback = Ref::steal(std::exchange(self->callback, nullptr));
  const Ref context = Ref::steal(std::exchange(self->context, nullptr));
  const Ref more_callbacks = Ref::steal(std::exchange(self->more_callbacks, nullptr));
  if (callback) {
    wake(self, callback.get(), context.get());
  }
  for (Py_ssize_t i = 0; more_callbacks && i < PyList_GET_SIZE(more_callbacks.get()); ++i) {
    PyObject* pair = PyList_GET_ITEM(more_callbacks.get(), i);
    wake(self, PyTuple_GET_ITEM(pair, 0), PyTuple_GET_ITEM(pair, 1));
  }
}

PyObject* cancelled_error(LoopFuture* self) {
  static PyObject* cancelled = nullptr;
  PyObject* type = import_cached(cancelled, "asyncio.exceptions", "CancelledError");
  const bool no_message = self->value == nullptr || self->value == Py_None;
  return type == nullptr ? nullptr : no_message ? PyObject_CallNoArgs(type) : PyObject_CallOneArg(type, self->value);
}

// For a failed future, returns a new reference to its exception and marks it as retrieved, so that the finalizer does
// not report it. Otherwise returns null: with no error set if there is a result, with InvalidStateError if the future
// is pending, and with CancelledError if it was cancelled.
PyObject* retrieve_exception(LoopFuture* self) {
  switch (self->state) {
    case State::pending:
      return raise_invalid_state("Result is not set.");
    case State::cancelled: {
      const Ref error = Ref::steal(cancelled_error(self));
      if (error) {
        PyErr_SetObject(PyExceptionInstance_Class(error.get()), error.get());
      }
      return nullptr;
    }
    case State::failed_unseen:
    case State::failed:
      self->state = State::failed;
      return Py_NewRef(self->value);
    default:
      return nullptr;
  }
}

PyObject* method_result(PyObject* object, PyObject* /*unused*/) {
  LoopFuture* self = as_future(object);
  if (self->state == State::finished) [[likely]] {
    return Py_NewRef(self->value);
  }
  if (const Ref error = Ref::steal(retrieve_exception(self))) {
    PyErr_SetObject(PyExceptionInstance_Class(error.get()), error.get());
  }
  return nullptr;
}

PyObject* method_exception(PyObject* object, PyObject* /*unused*/) {
  PyObject* error = retrieve_exception(as_future(object));
  return error != nullptr || PyErr_Occurred() != nullptr ? error : Py_NewRef(Py_None);
}

PyObject* method_done(PyObject* object, PyObject* /*unused*/) {
  return PyBool_FromLong(is_future_done(object) ? 1 : 0);
}

PyObject* method_cancelled(PyObject* object, PyObject* /*unused*/) {
  return PyBool_FromLong(as_future(object)->state == State::cancelled ? 1 : 0);
}

PyObject* method_cancel(PyObject* object, PyObject* args, PyObject* kwargs) {
  static const char* keywords[] = {"msg", nullptr};
  PyObject* message = Py_None;
  if (PyArg_ParseTupleAndKeywords(args, kwargs, "|O:cancel", const_cast<char**>(keywords), &message) == 0) {
    return nullptr;
  }
  LoopFuture* self = as_future(object);
  if (self->state != State::pending) {
    Py_RETURN_FALSE;
  }
  const Ref source = Ref::steal(std::exchange(self->source, nullptr));
  complete(self, State::cancelled, Py_NewRef(message));
  // `result` is only tested for null, which means that `source.cancel()` raised. Py_True is a non-null placeholder.
  const Ref result = source ? Ref::steal(PyObject_CallMethod(source.get(), "cancel", nullptr)) : Ref::share(Py_True);
  return result ? Py_NewRef(Py_True) : nullptr;
}

PyObject* method_set_result(PyObject* object, PyObject* value) {
  if (is_future_done(object)) {
    return raise_invalid_state("invalid state");
  }
  set_future_result(object, value);
  Py_RETURN_NONE;
}

PyObject* method_set_exception(PyObject* object, PyObject* given) {
  if (is_future_done(object)) {
    return raise_invalid_state("invalid state");
  }
  const Ref error = PyExceptionClass_Check(given) ? Ref::steal(PyObject_CallNoArgs(given)) : Ref::share(given);
  if (!error) {
    return nullptr;
  }
  if (!PyExceptionInstance_Check(error.get()) || PyErr_GivenExceptionMatches(error.get(), PyExc_StopIteration) != 0) {
    PyErr_SetString(PyExc_TypeError, "a future needs an exception, and no StopIteration");
    return nullptr;
  }
  set_future_exception(object, error.get());
  Py_RETURN_NONE;
}

// ---- callbacks

PyObject* method_add_done_callback(PyObject* object, PyObject* const* args, Py_ssize_t count, PyObject* names) {
  LoopFuture* self = as_future(object);
  const Py_ssize_t named = names == nullptr ? 0 : PyTuple_GET_SIZE(names);
  if (count != 1 || named > 1 || (named == 1 && PyUnicode_Compare(PyTuple_GET_ITEM(names, 0), context_name_) != 0)) {
    return PyErr_Format(PyExc_TypeError, "add_done_callback(callback, *, context=None)");
  }
  const auto [callback, given] = unpack<2>(args, count + named);
  Ref context = given != nullptr && given != Py_None ? Ref::share(given) : Ref::steal(PyContext_CopyCurrent());
  if (!context) {
    return nullptr;
  }
  if (self->state != State::pending) {
    wake(self, callback, context.get());
  } else if (self->callback == nullptr && self->more_callbacks == nullptr) [[likely]] {
    self->callback = Py_NewRef(callback);
    self->context = context.release();
  } else {
    self->more_callbacks = self->more_callbacks != nullptr ? self->more_callbacks : PyList_New(0);
    const Ref pair = Ref::steal(PyTuple_Pack(2, callback, context.get()));
    if (self->more_callbacks == nullptr || !pair || PyList_Append(self->more_callbacks, pair.get()) < 0) {
      return nullptr;
    }
  }
  Py_RETURN_NONE;
}

PyObject* method_remove_done_callback(PyObject* object, PyObject* callback) {
  LoopFuture* self = as_future(object);
  long removed = 0;
  // A callback's `__eq__` may complete the future or change its callbacks. Holding references and clamping `i` keeps
  // that memory-safe. Removal is by position, however, so an `__eq__` that changes the callbacks and then returns true
  // can cause a different callback to be removed.
  if (const Ref first = Ref::share(self->callback)) {
    const int same = PyObject_RichCompareBool(first.get(), callback, Py_EQ);
    if (same < 0) {
      return nullptr;
    }
    if (same == 1) {
      Py_CLEAR(self->callback);
      Py_CLEAR(self->context);
      ++removed;
    }
  }
  const Ref more_callbacks = Ref::share(self->more_callbacks);
  for (Py_ssize_t i = more_callbacks ? PyList_GET_SIZE(more_callbacks.get()) : 0; i-- > 0;) {
    const Ref known = Ref::share(PyTuple_GET_ITEM(PyList_GET_ITEM(more_callbacks.get(), i), 0));
    const int same = PyObject_RichCompareBool(known.get(), callback, Py_EQ);
    if (same < 0 || (same == 1 && PyList_SetSlice(more_callbacks.get(), i, i + 1, nullptr) < 0)) {
      return nullptr;
    }
    removed += same;
    i = std::min(i, PyList_GET_SIZE(more_callbacks.get()));
  }
  return PyLong_FromLong(removed);
}

PyObject* method_get_loop(PyObject* object, PyObject* /*unused*/) { return Py_NewRef(as_future(object)->loop); }

PyObject* method_make_cancelled_error(PyObject* object, PyObject* /*unused*/) {
  return cancelled_error(as_future(object));
}

PyObject* get_cancel_message(PyObject* object, void* /*unused*/) {
  const LoopFuture* self = as_future(object);
  return Py_NewRef(self->state == State::cancelled ? self->value : Py_None);
}

PyObject* get_none(PyObject* /*object*/, void* /*unused*/) { Py_RETURN_NONE; }

// ---- awaiting: a future is its own iterator, since iterating needs no state

PySendResult future_send(PyObject* object, PyObject* /*value*/, PyObject** result) {
  if (!is_future_done(object)) {
    *result = yield_future(object);
    return PYGEN_NEXT;
  }
  *result = method_result(object, nullptr);
  return *result != nullptr ? PYGEN_RETURN : PYGEN_ERROR;
}

PyObject* future_repr(PyObject* object) {
  static constexpr std::array kStates{"pending", "finished", "failed", "failed", "cancelled"};
  const LoopFuture* self = as_future(object);
  return PyUnicode_FromFormat("<LoopFuture %s>", kStates.at(static_cast<std::size_t>(self->state)));
}

// ---- lifetime

// As in asyncio, an exception that was never retrieved goes to the loop's exception handler.
void future_finalize(PyObject* object) {
  LoopFuture* self = as_future(object);
  if (self->state != State::failed_unseen) {
    return;
  }
  self->state = State::failed;
  const SavedError saved;
  const Ref context = Ref::steal(Py_BuildValue("{sssOsO}", "message", "LoopFuture exception was never retrieved",
                                               "exception", self->value, "future", object));
  const Ref result =
      context ? Ref::steal(PyObject_CallMethod(self->loop, "call_exception_handler", "O", context.get())) : Ref();
  if (!result) {
    PyErr_WriteUnraisable(object);
  }
}

void future_dealloc(PyObject* object) {
  LoopFuture* self = as_future(object);
  if (self->state == State::failed_unseen && PyObject_CallFinalizerFromDealloc(object) < 0) {
    return;  // the exception handler kept it
  }
  destroy_object<LoopFuture>(object);
  if (PyObject_GC_IsFinalized(object) == 0 && free_count_ < kFreeListSize) {
    free_list_[free_count_++] = self;
  } else {
    free_object(object);
  }
}

PyMethodDef methods[] = {
    {"result", method_result, METH_NOARGS, "result(): the result, or the exception raised."},
    {"exception", method_exception, METH_NOARGS, "exception(): the exception, or None."},
    {"done", method_done, METH_NOARGS, "done() -> bool"},
    {"cancelled", method_cancelled, METH_NOARGS, "cancelled() -> bool"},
    {"cancel", method(method_cancel), METH_VARARGS | METH_KEYWORDS, "cancel(msg=None) -> bool"},
    {"set_result", method_set_result, METH_O, "set_result(result)"},
    {"set_exception", method_set_exception, METH_O, "set_exception(exception)"},
    {"add_done_callback", method(method_add_done_callback), METH_FASTCALL | METH_KEYWORDS,
     "add_done_callback(callback, *, context=None): call it with this future, on the loop, once it is done."},
    {"remove_done_callback", method_remove_done_callback, METH_O, "remove_done_callback(callback) -> int: how many."},
    {"get_loop", method_get_loop, METH_NOARGS, "get_loop(): the event loop."},
    {"_make_cancelled_error", method_make_cancelled_error, METH_NOARGS, "For asyncio.gather."}};

PyGetSetDef getters[] = {{"_cancel_message", get_cancel_message, nullptr, "For asyncio.gather.", nullptr},
                         {"_source_traceback", get_none, nullptr, "For asyncio.shield.", nullptr}};

PyMemberDef members[] = {{"_asyncio_future_blocking", T_BOOL, offsetof(LoopFuture, blocking), 0, "For asyncio.Task."},
                         {"_loop", T_OBJECT, offsetof(LoopFuture, loop), READONLY, "What get_loop() returns."}};

// All references of the future are null.
LoopFuture* allocate() {
  if (free_count_ > 0) {
    LoopFuture* self = free_list_[--free_count_];
    revive(reinterpret_cast<PyObject*>(self));
    return self;
  }
  return new_untracked<LoopFuture>();
}

}  // namespace

PyObject* new_loop_future(PyObject* loop, PyObject* wakeups, bool direct) {
  LoopFuture* self = allocate();
  if (self == nullptr) {
    return nullptr;
  }
  self->loop = Py_NewRef(loop);
  self->wakeups = Py_NewRef(wakeups);
  self->state = State::pending;
  self->blocking = 0;
  self->direct = direct;
  PyObject_GC_Track(self);
  return reinterpret_cast<PyObject*>(self);
}

void set_future_result(PyObject* future, PyObject* value) noexcept {
  if (!is_future_done(future)) {
    complete(as_future(future), State::finished, Py_NewRef(value));
  }
}

void set_future_exception(PyObject* future, PyObject* exception) noexcept {
  if (!is_future_done(future)) {
    complete(as_future(future), State::failed_unseen, Py_NewRef(exception));
  }
}

void set_future_source(PyObject* future, PyObject* source) noexcept {
  if (!is_future_done(future)) {
    Py_XSETREF(as_future(future)->source, Py_NewRef(source));
  }
}

PyObject* source_of(PyObject* future) noexcept { return as_future(future)->source; }

bool is_future_done(PyObject* future) noexcept { return as_future(future)->state != State::pending; }

PyObject* loop_of(PyObject* future) noexcept { return as_future(future)->loop; }

PyObject* yield_future(PyObject* future) noexcept {
  as_future(future)->blocking = 1;
  return Py_NewRef(future);
}

bool register_loop_future(PyObject* module) {
  context_name_ = PyUnicode_InternFromString("context");
  return add_type<LoopFuture>(module, {.name = "peercore._core.LoopFuture",
                                       .flags = Py_TPFLAGS_DISALLOW_INSTANTIATION | Py_TPFLAGS_IMMUTABLETYPE,
                                       .dealloc = future_dealloc,
                                       .methods = methods,
                                       .members = members,
                                       .getters = getters,
                                       .slots = {{Py_tp_finalize, slot(future_finalize)},
                                                 {Py_tp_repr, slot(future_repr)},
                                                 {Py_tp_iter, slot(PyObject_SelfIter)},
                                                 {Py_tp_iternext, slot(&next_slot<future_send>)},
                                                 {Py_am_await, slot(PyObject_SelfIter)},
                                                 {Py_am_send, slot(future_send)}}});
}

}  // namespace peercore::bindings
