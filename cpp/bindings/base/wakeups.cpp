#include "base/wakeups.hpp"

#include <cstddef>
#include <utility>
#include <vector>

#include "base/loop_future.hpp"
#include "base/registration.hpp"

namespace peercore::bindings {
namespace {

PyObject *call_soon_ = nullptr, *call_exception_handler_ = nullptr;

using Batch = std::vector<Wakeup>;

// Whether `LoopIo` is between its calls of `begin_turn` and `end_turn`.
enum class Turn : unsigned char {
  none,      // the first wakeup in `waiting` schedules the batch
  active,    // the first wakeup in `waiting` leads to `deferred`
  deferred,  // `end_turn` schedules the batch
};

struct Batches {
  Batch waiting;  // for the `call_soon` that is scheduled
  Batch direct;   // for `end_turn`
  // Shared by nested runs: a callback may run the loop, and wait there for what a later callback does.
  Batch running;
  std::size_t next = 0;  // of `running`
  WakeupObserver* observer = nullptr;
  Turn turn = Turn::none;
};

struct WakeupsObject {
  PyObject_HEAD
  Batches* batches;

  int traverse(visitproc visit, void* arg) const {
    for (const Batch* batch : {&batches->waiting, &batches->direct, &batches->running}) {
      for (const Wakeup& each : *batch) {
        Py_VISIT(each.callback.get());
        Py_VISIT(each.context.get());
        Py_VISIT(each.future.get());
      }
    }
    return 0;
  }
  void clear() const {
    const std::array dropped{std::move(batches->waiting), std::move(batches->direct), std::move(batches->running)};
  }
  void destroy() const { delete batches; }
};

Batches& batches_of(PyObject* object) noexcept { return *reinterpret_cast<WakeupsObject*>(object)->batches; }

// Errors (a closed loop, no memory) are dropped: there is no caller to report them to. An error that is already set
// stays.
void call_soon(PyObject* wakeups, PyObject* loop) noexcept {
  const SavedError saved;
  const Ref handle = Ref::steal(PyObject_CallMethodOneArg(loop, call_soon_, wakeups));
  if (!handle) {
    PyErr_Clear();
    batches_of(wakeups).waiting.clear();
  }
}

bool call(const Wakeup& wakeup) {
  if (PyContext_Enter(wakeup.context.get()) < 0) {
    return false;
  }
  const Ref result = Ref::steal(PyObject_CallOneArg(wakeup.callback.get(), wakeup.future.get()));
  return PyContext_Exit(wakeup.context.get()) == 0 && result;
}

// What Handle._run does with an exception that is not to end the loop.
void report(const Wakeup& wakeup) {
  const Ref exception = take_exception();
  const Ref message = Ref::steal(PyUnicode_FromFormat("Exception in callback %R", wakeup.callback.get()));
  const Ref context = message ? Ref::steal(Py_BuildValue("{sOsOsO}", "message", message.get(), "exception",
                                                         exception.get(), "future", wakeup.future.get()))
                              : Ref();
  const Ref reported =
      context
          ? Ref::steal(PyObject_CallMethodOneArg(loop_of(wakeup.future.get()), call_exception_handler_, context.get()))
          : Ref();
  if (!reported) {
    PyErr_WriteUnraisable(wakeup.callback.get());
  }
}

class BatchScope {
 public:
  BatchScope(Batches& batches, std::size_t wakeups) noexcept : batches_(batches) {
    if (batches_.observer != nullptr) {
      batches_.observer->begin_batch(wakeups);
    }
  }
  BatchScope(const BatchScope&) = delete;
  BatchScope& operator=(const BatchScope&) = delete;
  ~BatchScope() {
    if (batches_.observer != nullptr) {
      batches_.observer->end_batch();
    }
  }

 private:
  Batches& batches_;
};

// Runs `from`, after what is left of a run that was interrupted or is further up the stack.
bool run(PyObject* object, Batch& from) {
  Batches& self = batches_of(object);
  const BatchScope scope(self, self.running.size() + from.size());
  self.running.insert(self.running.end(), std::make_move_iterator(from.begin()), std::make_move_iterator(from.end()));
  from.clear();
  while (self.next < self.running.size()) {
    const Wakeup wakeup = std::move(self.running[self.next++]);
    if (call(wakeup)) [[likely]] {
      continue;
    }
    if (PyErr_ExceptionMatches(PyExc_KeyboardInterrupt) != 0 || PyErr_ExceptionMatches(PyExc_SystemExit) != 0) {
      call_soon(object, loop_of(wakeup.future.get()));
      return false;
    }
    report(wakeup);
  }
  self.running.clear();
  self.next = 0;
  return true;
}

PyObject* wakeups_call(PyObject* object, PyObject* /*args*/, PyObject* /*kwargs*/) {
  const Ref keep = Ref::share(object);
  return run(object, batches_of(object).waiting) ? Py_NewRef(Py_None) : nullptr;
}

PyObject* wakeups_repr(PyObject* object) {
  return PyUnicode_FromFormat("<Wakeups waiting=%zu>", batches_of(object).waiting.size());
}

// asyncio wakes a Task through a built-in method of it that no other object has.
bool resumes_task(PyObject* callback) noexcept {
  static PyObject* task_type = nullptr;
  if (import_cached(task_type, "_asyncio", "Task") == nullptr) {
    PyErr_Clear();  // an interpreter without it has no such Tasks
  }
  PyObject* self = PyCFunction_CheckExact(callback) != 0 ? PyCFunction_GET_SELF(callback) : nullptr;
  return self != nullptr && task_type != nullptr &&
         PyObject_TypeCheck(self, reinterpret_cast<PyTypeObject*>(task_type));
}

}  // namespace

PyObject* new_wakeups(WakeupObserver& observer) {
  WakeupsObject* made = new_untracked<WakeupsObject>();
  if (made != nullptr) {
    made->batches = new Batches();
    made->batches->observer = &observer;
    PyObject_GC_Track(made);
  }
  return reinterpret_cast<PyObject*>(made);
}

void forget_observer(PyObject* wakeups) noexcept { batches_of(wakeups).observer = nullptr; }

void wake_soon(PyObject* wakeups, PyObject* loop, Wakeup wakeup) noexcept {
  Batches& self = batches_of(wakeups);
  self.waiting.push_back(std::move(wakeup));
  if (self.waiting.size() > 1) {
    return;
  }
  if (self.turn == Turn::none) {
    call_soon(wakeups, loop);
  } else {
    self.turn = Turn::deferred;
  }
}

void run_batch_soon(PyObject* wakeups, PyObject* loop) noexcept {
  if (batches_of(wakeups).waiting.empty()) {
    call_soon(wakeups, loop);
  }
}

void wake_directly(PyObject* wakeups, PyObject* loop, Wakeup wakeup) noexcept {
  if (batches_of(wakeups).turn != Turn::none && resumes_task(wakeup.callback.get())) {
    batches_of(wakeups).direct.push_back(std::move(wakeup));
  } else {
    wake_soon(wakeups, loop, std::move(wakeup));
  }
}

void begin_turn(PyObject* wakeups) noexcept {
  if (Turn& turn = batches_of(wakeups).turn; turn == Turn::none) {
    turn = Turn::active;
  }
}

bool end_turn(PyObject* wakeups, PyObject* loop) {
  Batches& self = batches_of(wakeups);
  if (std::exchange(self.turn, Turn::none) == Turn::deferred) {
    call_soon(wakeups, loop);
  }
  return (self.direct.empty() && self.running.empty()) || run(wakeups, self.direct);
}

bool register_wakeups(PyObject* module) {
  call_soon_ = PyUnicode_InternFromString("call_soon");
  call_exception_handler_ = PyUnicode_InternFromString("call_exception_handler");
  return add_type<WakeupsObject>(module,
                                 {.name = "peercore._core.Wakeups",
                                  .flags = Py_TPFLAGS_DISALLOW_INSTANTIATION,
                                  .slots = {{Py_tp_call, slot(wakeups_call)}, {Py_tp_repr, slot(wakeups_repr)}}});
}

}  // namespace peercore::bindings
