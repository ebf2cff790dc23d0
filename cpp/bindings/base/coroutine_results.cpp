// Results and errors of coroutines in the forms that Python passes them on in.
#include "base/coroutine_object.hpp"

namespace peercore::bindings {

#if PY_VERSION_HEX >= 0x030C0000
namespace {
PyObject* stop_iteration_ = nullptr;
}  // namespace

bool init_stop_iteration() {
  stop_iteration_ = PyObject_CallNoArgs(PyExc_StopIteration);
  return stop_iteration_ != nullptr;
}

bool raise_kept_stop_iteration(PyObject* value) {
  if (Py_REFCNT(stop_iteration_) != 1) {
    return false;
  }
  auto* stop = reinterpret_cast<PyStopIterationObject*>(stop_iteration_);
  Py_XSETREF(stop->value, value);
  Py_CLEAR(stop->traceback);
  Py_CLEAR(stop->context);
  PyErr_SetRaisedException(Py_NewRef(stop_iteration_));
  return true;
}

void empty_kept_stop_iteration() {
  if (Py_REFCNT(stop_iteration_) == 1) {
    Py_CLEAR(reinterpret_cast<PyStopIterationObject*>(stop_iteration_)->value);
  }
}
#else
bool init_stop_iteration() { return true; }
bool raise_kept_stop_iteration(PyObject* /*value*/) { return false; }
void empty_kept_stop_iteration() {}
#endif

void raise_stop_iteration(PyObject* value) {
  // As an instance: PyErr_SetObject would unpack a tuple result into the exception's arguments.
  const Ref stop = Ref::steal(PyObject_CallOneArg(PyExc_StopIteration, value));
  if (stop) {
    PyErr_SetObject(PyExc_StopIteration, stop.get());
  }
}

PySendResult fetch_result(PyObject** result) {
  if (PyErr_ExceptionMatches(PyExc_StopIteration) == 0) {
    return PYGEN_ERROR;
  }
  PyObject *type = nullptr, *value = nullptr, *traceback = nullptr;
  PyErr_Fetch(&type, &value, &traceback);
  PyErr_NormalizeException(&type, &value, &traceback);
  *result = Py_XNewRef(reinterpret_cast<PyStopIterationObject*>(value)->value);
  Py_XDECREF(type);
  Py_XDECREF(value);
  Py_XDECREF(traceback);
  return PYGEN_RETURN;
}

void wrap_stop_iteration() {
  PyObject *type = nullptr, *value = nullptr, *traceback = nullptr;
  PyErr_Fetch(&type, &value, &traceback);
  PyErr_NormalizeException(&type, &value, &traceback);
  PyException_SetTraceback(value, traceback != nullptr ? traceback : Py_None);
  Py_XDECREF(type);
  Py_XDECREF(traceback);
  const Ref stop = Ref::steal(value);
  Ref error = Ref::steal(PyObject_CallFunction(PyExc_RuntimeError, "s", "coroutine raised StopIteration"));
  if (error) {
    PyException_SetCause(error.get(), Py_NewRef(stop.get()));
    PyException_SetContext(error.get(), Py_NewRef(stop.get()));
    PyErr_Restore(Py_NewRef(PyExc_RuntimeError), error.release(), nullptr);
  }
}

void raise_thrown(PyObject* const* args, Py_ssize_t count) {
  PyObject* type = args[0];
  PyObject* value = count > 1 && args[1] != Py_None ? args[1] : nullptr;
  PyObject* traceback = count > 2 && args[2] != Py_None ? args[2] : nullptr;
  if (traceback != nullptr && !PyTraceBack_Check(traceback)) {
    PyErr_SetString(PyExc_TypeError, "throw() third argument must be a traceback object");
    return;
  }
  if (PyExceptionInstance_Check(type)) {
    if (value != nullptr) {
      PyErr_SetString(PyExc_TypeError, "instance exception may not have a separate value");
      return;
    }
    value = type;
    type = PyExceptionInstance_Class(type);
    if (traceback == nullptr) {
      const Ref own = Ref::steal(PyException_GetTraceback(value));
      PyErr_Restore(Py_NewRef(type), Py_NewRef(value), own ? Py_NewRef(own.get()) : nullptr);
      return;
    }
  } else if (!PyExceptionClass_Check(type)) {
    PyErr_Format(PyExc_TypeError, "exceptions must be classes or instances deriving from BaseException, not %s",
                 Py_TYPE(type)->tp_name);
    return;
  }
  PyErr_Restore(Py_NewRef(type), Py_XNewRef(value), Py_XNewRef(traceback));
}

Ref awaited_iterator(PyObject* object) {
  if (PyCoro_CheckExact(object) || Py_TYPE(object) == coroutine_type()) {
    return Ref::share(object);
  }
  const PyAsyncMethods* methods = Py_TYPE(object)->tp_as_async;
  if (methods != nullptr && methods->am_await != nullptr) {
    return Ref::steal(methods->am_await(object));
  }
  if (PyGen_CheckExact(object)) {  // of a function under types.coroutine
    const Ref code = Ref::steal(PyObject_GetAttrString(object, "gi_code"));
    const auto* flags = reinterpret_cast<PyCodeObject*>(code.get());
    return flags != nullptr && (flags->co_flags & CO_ITERABLE_COROUTINE) != 0 ? Ref::share(object) : Ref();
  }
  return {};
}

}  // namespace peercore::bindings
