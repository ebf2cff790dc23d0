#include "base/wakeups.hpp"

#include <cstddef>
#include <utility>
#include <vector>

#include "base/loop_future.hpp"
#include "base/registration.hpp"

namespace peercore::bindings {
namespace {

PyTypeObject* type_ = nullptr;
PyObject *call_soon_ = nullptr, *call_exception_handler_ = nullptr;

using Batch = std::vector<Wakeup>;

struct Batches {
  Batch waiting;  // for the `call_soon` that is scheduled
  Batch direct;   // for `end_turn`
  // Shared by nested runs: a callback may run the loop, and wait there for what a later callback does.
  Batch running;
  std::size_t next = 0;  // of `running`
  WakeupObserver* observer = nullptr;
  bool in_turn = false;
  bool unscheduled = false;  // `waiting` has some, and no `call_soon` is scheduled
};

struct WakeupsObject {
  PyObject_HEAD
  Batches* batches;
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
  const Ref exception = fetch_exception();
  const Ref message = Ref::steal(PyUnicode_FromFormat("Exception in callback %R", wakeup.callback.get()));
  const Ref context = message ? Ref::steal(Py_BuildValue("{sOsOsO}", "message", message.get(), "exception",
                                                         exception.get(), "future", wakeup.future.get()))
                              : Ref();
  const Ref told =
      context
          ? Ref::steal(PyObject_CallMethodOneArg(loop_of(wakeup.future.get()), call_exception_handler_, context.get()))
          : Ref();
  if (!told) {
    PyErr_WriteUnraisable(wakeup.callback.get());
  }
}

class BatchScope {
 public:
  explicit BatchScope(Batches& batches) noexcept : batches_(batches) {
    if (batches_.observer != nullptr) {
      batches_.observer->begin_batch();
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
  const BatchScope scope(self);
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

// ---- life

int wakeups_traverse(PyObject* object, visitproc visit, void* arg) {
  for (const Batch* batch : {&batches_of(object).waiting, &batches_of(object).direct, &batches_of(object).running}) {
    for (const Wakeup& each : *batch) {
      Py_VISIT(each.callback.get());
      Py_VISIT(each.context.get());
      Py_VISIT(each.future.get());
    }
  }
  Py_VISIT(Py_TYPE(object));
  return 0;
}

int wakeups_clear(PyObject* object) {
  const Batch waiting = std::move(batches_of(object).waiting);
  const Batch direct = std::move(batches_of(object).direct);
  const Batch running = std::move(batches_of(object).running);
  return 0;
}

void wakeups_dealloc(PyObject* object) {
  PyObject_GC_UnTrack(object);
  delete &batches_of(object);
  PyTypeObject* type = Py_TYPE(object);
  PyObject_GC_Del(object);
  Py_DECREF(type);
}

PyType_Slot slots[] = {{Py_tp_dealloc, slot(wakeups_dealloc)}, {Py_tp_traverse, slot(wakeups_traverse)},
                       {Py_tp_clear, slot(wakeups_clear)},     {Py_tp_call, slot(wakeups_call)},
                       {Py_tp_repr, slot(wakeups_repr)},       {0, nullptr}};

PyType_Spec spec = {"peercore._core.Wakeups", sizeof(WakeupsObject), 0,
                    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC | Py_TPFLAGS_DISALLOW_INSTANTIATION, slots};

// asyncio wakes a Task through a built-in method of it that no other object has.
bool resumes_task(PyObject* callback) noexcept {
  static PyObject* task_type = nullptr;
  if (import_cached(task_type, "_asyncio", "Task") == nullptr) {
    PyErr_Clear();  // an interpreter without it has no such Tasks
  }
  PyObject* self = PyCFunction_CheckExact(callback) != 0 ? PyCFunction_GET_SELF(callback) : nullptr;
  return self != nullptr && reinterpret_cast<PyObject*>(Py_TYPE(self)) == task_type;
}

}  // namespace

PyObject* new_wakeups(WakeupObserver& observer) {
  WakeupsObject* made = PyObject_GC_New(WakeupsObject, type_);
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
  self.unscheduled = self.in_turn;
  if (!self.unscheduled) {
    call_soon(wakeups, loop);
  }
}

void run_batch_soon(PyObject* wakeups, PyObject* loop) noexcept {
  if (batches_of(wakeups).waiting.empty()) {
    call_soon(wakeups, loop);
  }
}

void wake_directly(PyObject* wakeups, PyObject* loop, Wakeup wakeup) noexcept {
  if (batches_of(wakeups).in_turn && resumes_task(wakeup.callback.get())) {
    batches_of(wakeups).direct.push_back(std::move(wakeup));
  } else {
    wake_soon(wakeups, loop, std::move(wakeup));
  }
}

void begin_turn(PyObject* wakeups) noexcept { batches_of(wakeups).in_turn = true; }

bool end_turn(PyObject* wakeups, PyObject* loop) {
  Batches& self = batches_of(wakeups);
  self.in_turn = false;
  if (std::exchange(self.unscheduled, false)) {
    call_soon(wakeups, loop);
  }
  return (self.direct.empty() && self.running.empty()) || run(wakeups, self.direct);
}

bool register_wakeups(PyObject* module) {
  call_soon_ = PyUnicode_InternFromString("call_soon");
  call_exception_handler_ = PyUnicode_InternFromString("call_exception_handler");
  return add_type(module, spec, type_);
}

}  // namespace peercore::bindings
