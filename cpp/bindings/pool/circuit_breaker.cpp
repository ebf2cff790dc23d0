#include "pool/circuit_breaker.hpp"

#include <cstddef>

#include "base/errors.hpp"
#include "base/native_method.hpp"
#include "base/override_guard.hpp"
#include "base/registration.hpp"

namespace peercore::bindings {
namespace {

// Watches the four methods of CircuitBreaker that a native request bypasses.
OverrideGuard guard_;

CircuitBreakerObject* as_breaker(PyObject* object) noexcept { return reinterpret_cast<CircuitBreakerObject*>(object); }

PyObject* can_execute(PyObject* object, PyObject* /*unused*/) {
  CircuitBreakerObject* self = as_breaker(object);
  Seconds now{0.0};
  if (self->breaker.needs_time() && !read_clock(self, now)) {
    return nullptr;
  }
  const auto before = self->breaker.state();
  PyObject* admitted = self->breaker.can_execute(now) ? Py_True : Py_False;
  return log_breaker_change(object, before) ? Py_NewRef(admitted) : nullptr;
}

PyObject* record_success(PyObject* object, PyObject* /*unused*/) {
  const auto before = as_breaker(object)->breaker.state();
  as_breaker(object)->breaker.record_success();
  return log_breaker_change(object, before) ? Py_NewRef(Py_None) : nullptr;
}

PyObject* record_failure(PyObject* object, PyObject* /*unused*/) {
  CircuitBreakerObject* self = as_breaker(object);
  Seconds now{0.0};
  if (!read_clock(self, now)) {
    return nullptr;
  }
  const auto before = self->breaker.state();
  self->breaker.record_failure(now);
  return log_breaker_change(object, before) ? Py_NewRef(Py_None) : nullptr;
}

PyObject* record_completion(PyObject* object, PyObject* /*unused*/) {
  as_breaker(object)->breaker.record_completion();
  Py_RETURN_NONE;
}

template <PyObject* (*Function)(PyObject*, PyObject*)>
Step run(NativeCall& call, PyObject** result) {
  return return_or_raise(Guarded<Function>::call(call.self, nullptr), result);
}

constexpr NativeOperation kCanExecute{.name = "circuit_breaker.can_execute", .run = run<can_execute>};
constexpr NativeOperation kSuccess{.name = "circuit_breaker.record_success", .run = run<record_success>};
constexpr NativeOperation kFailure{.name = "circuit_breaker.record_failure", .run = run<record_failure>};
constexpr NativeOperation kCompletion{.name = "circuit_breaker.record_completion", .run = run<record_completion>};

PyObject* get_state_index(PyObject* object, void* /*unused*/) {
  return PyLong_FromLong(static_cast<long>(as_breaker(object)->breaker.state()));
}

// Called once, on the Python subclass.
PyObject* bind(PyObject* type, PyObject* /*unused*/) {
  const bool found = guard_.watch(type, {"can_execute", "record_success", "record_failure", "record_completion"});
  return found ? Py_NewRef(Py_None) : nullptr;
}

PyMethodDef methods[] = {
    {"can_execute_now", Guarded<can_execute>::call, METH_NOARGS,
     "can_execute_now($self, /)\n--\n\ncan_execute without the await: bool. Safe from any thread."},
    {"record_success_now", Guarded<record_success>::call, METH_NOARGS,
     "record_success_now($self, /)\n--\n\nrecord_success without the await."},
    {"record_failure_now", Guarded<record_failure>::call, METH_NOARGS,
     "record_failure_now($self, /)\n--\n\nrecord_failure without the await."},
    {"record_completion_now", Guarded<record_completion>::call, METH_NOARGS,
     "record_completion_now($self, /)\n--\n\nrecord_completion without the await."},
    {"_bind", bind, METH_NOARGS | METH_CLASS, "_bind(): from now on, detect overridden methods."}};

PyMemberDef members[] = {
    {"_clock", T_OBJECT, offsetof(CircuitBreakerObject, clock), READONLY, "Callable, or None for the system clock."}};

PyGetSetDef getters[] = {{"_state_index", get_state_index, nullptr, "0: closed, 1: open, 2: half open.", nullptr}};

}  // namespace

CircuitBreakerObject* breaker_object(PyObject* object) noexcept {
  return PyObject_TypeCheck(object, python_type<CircuitBreakerObject>) != 0 ? as_breaker(object) : nullptr;
}

pool::CircuitBreaker* pristine_breaker_of(PyObject* object) {
  CircuitBreakerObject* self = breaker_object(object);
  const bool pristine = self != nullptr && self->clock == nullptr && guard_.pristine(Py_TYPE(object), self->dict);
  return pristine ? &self->breaker : nullptr;
}

bool read_clock(CircuitBreakerObject* self, Seconds& now) {
  if (self->clock == nullptr) [[likely]] {
    now = SystemClock().monotonic();
    return true;
  }
  const Ref reading = Ref::steal(PyObject_CallNoArgs(self->clock));
  if (!reading) {
    return false;
  }
  now = Seconds{PyFloat_AsDouble(reading.get())};
  return now.count() != -1.0 || PyErr_Occurred() == nullptr;
}

bool log_breaker_change(PyObject* object, pool::CircuitBreaker::State before) {
  const auto after = as_breaker(object)->breaker.state();
  return after == before || Ref::steal(PyObject_CallMethod(object, "_log_change", "ii", static_cast<int>(before),
                                                           static_cast<int>(after)));
}

bool register_circuit_breaker(PyObject* module) {
  add_operations<CircuitBreakerObject>({&kCanExecute, &kSuccess, &kFailure, &kCompletion});
  return add_type<CircuitBreakerObject>(module, {.name = "peercore._core.CircuitBreaker",
                                                 .create = Guarded<new_object<CircuitBreakerObject>>::call,
                                                 .methods = methods,
                                                 .members = members,
                                                 .getters = getters});
}

}  // namespace peercore::bindings
