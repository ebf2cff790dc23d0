#include "pool/circuit_breaker.hpp"

#include <structmember.h>

#include <cstddef>
#include <new>

#include "base/errors.hpp"
#include "base/native_method.hpp"
#include "base/override_guard.hpp"
#include "base/registration.hpp"

namespace peercore::bindings {
namespace {

PyTypeObject* type_ = nullptr;

// Watches the four methods of CircuitBreaker that a native request bypasses.
OverrideGuard guard_;

PyTypeObject* circuit_breaker_type() noexcept { return type_; }

CircuitBreakerObject* as_breaker(PyObject* object) noexcept { return reinterpret_cast<CircuitBreakerObject*>(object); }

// ---- lifetime

PyObject* breaker_new(PyTypeObject* type, PyObject* /*args*/, PyObject* /*kwargs*/) {
  Ref object = Ref::steal(type->tp_alloc(type, 0));
  if (!object) {
    return nullptr;
  }
  CircuitBreakerObject* self = as_breaker(object.get());
  new (&self->breaker) pool::CircuitBreaker();
  new (&self->epoch) EpochMap();
#if PY_VERSION_HEX < 0x030C0000
  self->dict = PyDict_New();  // CPython 3.11 specialises method calls on such objects only when they have their dict
#endif
  return object.release();
}

int breaker_traverse(PyObject* object, visitproc visit, void* arg) {
  CircuitBreakerObject* self = as_breaker(object);
  Py_VISIT(self->dict);
  Py_VISIT(self->clock);
  Py_VISIT(Py_TYPE(object));
  return 0;
}

int breaker_clear(PyObject* object) {
  CircuitBreakerObject* self = as_breaker(object);
  Py_CLEAR(self->dict);
  Py_CLEAR(self->clock);
  return 0;
}

void breaker_dealloc(PyObject* object) {
  CircuitBreakerObject* self = as_breaker(object);
  PyObject_GC_UnTrack(object);
  breaker_clear(object);
  self->breaker.~CircuitBreaker();
  PyTypeObject* type = Py_TYPE(object);
  type->tp_free(object);
  Py_DECREF(type);
}

// ---- the four methods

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
Step run(PyObject* const* arguments, PyObject** result) {
  *result = Guarded<Function>::call(arguments[0], nullptr);
  return *result != nullptr ? Step::returned : Step::raised;
}

template <PyObject* (*Function)(PyObject*, PyObject*)>
constexpr NativeOperation operation(const char* name) {
  return {.name = name, .run = run<Function>, .self_type = circuit_breaker_type};
}

constexpr NativeOperation kCanExecute = operation<can_execute>("circuit_breaker.can_execute");
constexpr NativeOperation kSuccess = operation<record_success>("circuit_breaker.record_success");
constexpr NativeOperation kFailure = operation<record_failure>("circuit_breaker.record_failure");
constexpr NativeOperation kCompletion = operation<record_completion>("circuit_breaker.record_completion");

PyObject* get_state_index(PyObject* object, void* /*unused*/) {
  return PyLong_FromLong(static_cast<long>(as_breaker(object)->breaker.state()));
}

// Called once, on the Python subclass.
PyObject* bind(PyObject* type, PyObject* /*unused*/) {
  const Ref names =
      Ref::steal(Py_BuildValue("(ssss)", "can_execute", "record_success", "record_failure", "record_completion"));
  if (!names || !guard_.watch(reinterpret_cast<PyTypeObject*>(type), names.get())) {
    return nullptr;
  }
  Py_RETURN_NONE;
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
    {"_bind", bind, METH_NOARGS | METH_CLASS, "_bind(): from now on, detect overridden methods."},
    {nullptr, nullptr, 0, nullptr}};

PyMemberDef members[] = {
    {"__dictoffset__", T_PYSSIZET, offsetof(CircuitBreakerObject, dict), READONLY, nullptr},
    {"_clock", T_OBJECT, offsetof(CircuitBreakerObject, clock), READONLY, "Callable, or None for the system clock."},
    {nullptr, 0, 0, 0, nullptr}};

PyGetSetDef getters[] = {{"__dict__", PyObject_GenericGetDict, PyObject_GenericSetDict, nullptr, nullptr},
                         {"_state_index", get_state_index, nullptr, "0: closed, 1: open, 2: half open.", nullptr},
                         {nullptr, nullptr, nullptr, nullptr, nullptr}};

PyType_Slot slots[] = {{Py_tp_new, slot(Guarded<breaker_new>::call)},
                       {Py_tp_dealloc, slot(breaker_dealloc)},
                       {Py_tp_traverse, slot(breaker_traverse)},
                       {Py_tp_clear, slot(breaker_clear)},
                       {Py_tp_getset, getters},
                       {Py_tp_members, members},
                       {Py_tp_methods, methods},
                       {0, nullptr}};

PyType_Spec spec = {"peercore._core.CircuitBreaker", sizeof(CircuitBreakerObject), 0,
                    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE | Py_TPFLAGS_HAVE_GC, slots};

}  // namespace

CircuitBreakerObject* breaker_object(PyObject* object) noexcept {
  return PyObject_TypeCheck(object, type_) != 0 ? as_breaker(object) : nullptr;
}

pool::CircuitBreaker* plain_breaker_of(PyObject* object) {
  CircuitBreakerObject* self = breaker_object(object);
  const bool plain = self != nullptr && self->clock == nullptr && guard_.pristine(Py_TYPE(object), self->dict);
  return plain ? &self->breaker : nullptr;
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
  for (const NativeOperation* known : {&kCanExecute, &kSuccess, &kFailure, &kCompletion}) {
    add_operation(*known);
  }
  return add_type(module, spec, type_);
}

}  // namespace peercore::bindings
