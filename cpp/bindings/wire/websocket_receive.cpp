// The awaitable of one message of a WebSocketStream. The message stays in the stream's queue until the waiter is
// stepped, so messages are received in order even when a waiter is cancelled.

#include "base/errors.hpp"
#include "wire/json_reader.hpp"
#include "wire/websocket_stream.hpp"

namespace peercore::bindings {
namespace {

enum class Stage : std::uint8_t { created, waiting, finished };

struct Receive {
  PyObject_HEAD
  PyObject* owner;
  PyObject* future;
  PyObject* steps;  // the future's own iterator
  Stage stage;
  bool json;
};

PyTypeObject* type_ = nullptr;
PyObject* done_ = nullptr;

Receive* as_receive(PyObject* object) noexcept { return reinterpret_cast<Receive*>(object); }

void finish(Receive* self) noexcept {
  self->stage = Stage::finished;
  Py_CLEAR(self->steps);
  Py_CLEAR(self->future);
}

// What the caller gets for a message, which is consumed; null with a Python error set.
PyObject* value_of(Receive* self, PyObject* message) {
  if (message == nullptr || !self->json) {
    return message;
  }
  const Ref held = Ref::steal(message);
  if (PyBytes_Check(message) != 0) {
    return read_json(PyBytes_AS_STRING(message), static_cast<std::size_t>(PyBytes_GET_SIZE(message)));
  }
  Py_ssize_t size = 0;
  const char* text = PyUnicode_AsUTF8AndSize(message, &size);
  return text == nullptr ? nullptr : read_json(text, static_cast<std::size_t>(size));
}

PySendResult take_or_wait(Receive* self, WebSocketStream& stream, PyObject** result) {
  if (stream.has_message()) {
    finish(self);
    *result = value_of(self, stream.pop_message());
    return *result != nullptr ? PYGEN_RETURN : PYGEN_ERROR;
  }
  self->future = stream.wait();
  self->steps = self->future != nullptr ? PyObject_CallMethod(self->future, "__await__", nullptr) : nullptr;
  self->stage = self->steps != nullptr ? Stage::waiting : Stage::finished;
  return self->steps != nullptr ? PyIter_Send(self->steps, Py_None, result) : PYGEN_ERROR;
}

PySendResult step(PyObject* object, PyObject* value, PyObject** result) {
  Receive* self = as_receive(object);
  *result = nullptr;
  if (self->stage == Stage::finished) {
    PyErr_SetString(PyExc_RuntimeError, "cannot reuse already awaited receive()");
    return PYGEN_ERROR;
  }
  if (self->stage == Stage::waiting) {
    const Ref steps = Ref::share(self->steps);
    const PySendResult state = PyIter_Send(steps.get(), value, result);
    if (state == PYGEN_NEXT) {
      return state;
    }
    finish(self);
    if (state == PYGEN_ERROR) {
      return state;
    }
    Py_CLEAR(*result);
  }
  return take_or_wait(self, *stream_of(self->owner), result);
}

PySendResult guarded_step(PyObject* object, PyObject* value, PyObject** result) noexcept {
  try {
    return step(object, value, result);
  } catch (const std::bad_alloc&) {
    PyErr_NoMemory();
    return PYGEN_ERROR;
  }
}

// A step for callers without am_send; the value travels in StopIteration, wrapped so that a tuple stays one.
PyObject* step_result(PySendResult state, PyObject* result) {
  if (state != PYGEN_RETURN) {
    return result;
  }
  const Ref value = Ref::steal(result);
  if (const Ref stop = Ref::steal(PyObject_CallOneArg(PyExc_StopIteration, value.get()))) {
    PyErr_SetObject(PyExc_StopIteration, stop.get());
  }
  return nullptr;
}

PyObject* iternext(PyObject* object) {
  PyObject* result = nullptr;
  const PySendResult state = guarded_step(object, Py_None, &result);
  return step_result(state, result);
}

PyObject* send(PyObject* object, PyObject* value) {
  PyObject* result = nullptr;
  const PySendResult state = guarded_step(object, value, &result);
  return step_result(state, result);
}

void give_up(Receive* self) {
  if (self->stage == Stage::waiting) {
    stream_of(self->owner)->forget(self->future);
    finish(self);
  }
}

PyObject* throw_in(PyObject* object, PyObject* const* args, Py_ssize_t count) {
  Receive* self = as_receive(object);
  if (count < 1) {
    PyErr_SetString(PyExc_TypeError, "throw() takes an exception");
    return nullptr;
  }
  give_up(self);
  self->stage = Stage::finished;
  PyObject* error = count > 1 && args[1] != Py_None ? args[1] : args[0];
  if (PyExceptionInstance_Check(error)) {
    PyErr_SetObject(PyExceptionInstance_Class(error), error);
  } else {
    PyErr_SetNone(args[0]);
  }
  return nullptr;
}

PyObject* close(PyObject* object, PyObject* /*unused*/) {
  give_up(as_receive(object));
  as_receive(object)->stage = Stage::finished;
  Py_RETURN_NONE;
}

PyObject* self_of(PyObject* object) { return Py_NewRef(object); }

int traverse(PyObject* object, visitproc visit, void* arg) {
  Py_VISIT(as_receive(object)->owner);
  Py_VISIT(as_receive(object)->future);
  Py_VISIT(as_receive(object)->steps);
  Py_VISIT(Py_TYPE(object));
  return 0;
}

void dealloc(PyObject* object) {
  PyObject_GC_UnTrack(object);
  PyTypeObject* type = Py_TYPE(object);
  PyObject *error = nullptr, *value = nullptr, *traceback = nullptr;
  PyErr_Fetch(&error, &value, &traceback);
  give_up(as_receive(object));
  PyErr_Restore(error, value, traceback);
  finish(as_receive(object));
  Py_CLEAR(as_receive(object)->owner);
  PyObject_GC_Del(object);
  Py_DECREF(type);
}

PyMethodDef methods[] = {
    {"send", method(send), METH_O, nullptr},
    {"throw", method(throw_in), METH_FASTCALL, nullptr},
    {"close", method(close), METH_NOARGS, nullptr},
    {nullptr, nullptr, 0, nullptr},
};

PyType_Slot slots[] = {
    {Py_tp_dealloc, slot(dealloc)}, {Py_tp_traverse, slot(traverse)},
    {Py_am_await, slot(self_of)},   {Py_am_send, slot(guarded_step)},
    {Py_tp_iter, slot(self_of)},    {Py_tp_iternext, slot(iternext)},
    {Py_tp_methods, methods},       {0, nullptr},
};
PyType_Spec spec = {"peercore._core.WebSocketReceive", sizeof(Receive), 0,
                    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC | Py_TPFLAGS_DISALLOW_INSTANTIATION, slots};

// ---- what returns at once

PySendResult done_send(PyObject* /*object*/, PyObject* /*value*/, PyObject** result) {
  *result = Py_NewRef(Py_None);
  return PYGEN_RETURN;
}
PyObject* done_next(PyObject* /*object*/) { return nullptr; }
PyObject* done_step(PyObject* /*object*/, PyObject* /*value*/) {
  PyErr_SetNone(PyExc_StopIteration);
  return nullptr;
}
PyObject* done_throw(PyObject* /*object*/, PyObject* const* args, Py_ssize_t count) {
  if (count > 0) {
    const bool instance = PyExceptionInstance_Check(args[0]);
    PyErr_SetObject(instance ? PyExceptionInstance_Class(args[0]) : args[0], instance ? args[0] : nullptr);
  }
  return nullptr;
}
PyObject* done_close(PyObject* /*object*/, PyObject* /*unused*/) { Py_RETURN_NONE; }
PyMethodDef done_methods[] = {
    {"send", method(done_step), METH_O, nullptr},
    {"throw", method(done_throw), METH_FASTCALL, nullptr},
    {"close", method(done_close), METH_NOARGS, nullptr},
    {nullptr, nullptr, 0, nullptr},
};
PyType_Slot done_slots[] = {
    {Py_am_await, slot(self_of)},      {Py_am_send, slot(done_send)}, {Py_tp_iter, slot(self_of)},
    {Py_tp_iternext, slot(done_next)}, {Py_tp_methods, done_methods}, {0, nullptr},
};
PyType_Spec done_spec = {"peercore._core.WebSocketSent", sizeof(PyObject), 0,
                         Py_TPFLAGS_DEFAULT | Py_TPFLAGS_DISALLOW_INSTANTIATION, done_slots};

}  // namespace

PyObject* make_receive(PyObject* owner, bool json) {
  Receive* made = PyObject_GC_New(Receive, type_);
  if (made == nullptr) {
    return nullptr;
  }
  made->owner = Py_NewRef(owner);
  made->future = nullptr;
  made->steps = nullptr;
  made->stage = Stage::created;
  made->json = json;
  PyObject_GC_Track(reinterpret_cast<PyObject*>(made));
  return reinterpret_cast<PyObject*>(made);
}

PyObject* done_awaitable() noexcept { return done_; }

bool make_receive_type() {
  type_ = reinterpret_cast<PyTypeObject*>(PyType_FromSpec(&spec));
  const Ref done_type = Ref::steal(PyType_FromSpec(&done_spec));
  if (type_ == nullptr || !done_type) {
    return false;
  }
  done_ = PyType_GenericAlloc(reinterpret_cast<PyTypeObject*>(done_type.get()), 0);
  return done_ != nullptr;
}

}  // namespace peercore::bindings
