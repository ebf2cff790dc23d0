// The awaitable of one message of a WebSocketStream. The message stays in the stream's queue until the waiter is
// stepped, so messages are received in order even when a waiter is cancelled.

#include "base/coroutine.hpp"
#include "base/native_type.hpp"
#include "peercore/base/assert.hpp"
#include "wire/json_reader.hpp"
#include "wire/websocket_stream.hpp"

namespace peercore::bindings {
namespace {

enum class Stage : std::uint8_t {
  created,   // until the first step
  waiting,   // `future` and `steps` are set; it waits again if another waiter has got the message
  finished,  // by a message, an error, `throw` or `close`
};

struct Receive {
  PyObject_HEAD
  PyObject* owner;
  PyObject* future;
  PyObject* steps;  // the future's own iterator
  Stage stage;
  bool json;

  auto references() noexcept { return std::array{&steps, &future, &owner}; }
  void clear() const {}  // `destroy` needs the fields, and the stream and the future break any cycle
  void destroy();
};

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

PySendResult pop_or_wait(Receive* self, WebSocketStream& stream, PyObject** result) {
  PEERCORE_ASSERT(self->stage != Stage::waiting && self->steps == nullptr);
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
  return pop_or_wait(self, *stream_of(self->owner), result);
}

void abandon(Receive* self) {
  if (self->stage == Stage::waiting) {
    const SavedError saved;
    stream_of(self->owner)->forget(self->future);
  }
  finish(self);
}

void Receive::destroy() { abandon(this); }

PyObject* throw_in(PyObject* object, PyObject* const* args, Py_ssize_t count) {
  if (!check_count("throw", count, 1, 3)) {
    return nullptr;
  }
  abandon(as_receive(object));
  return raise_thrown(args, count);
}

PyObject* close(PyObject* object, PyObject* /*unused*/) {
  abandon(as_receive(object));
  Py_RETURN_NONE;
}

// ---- what returns at once

struct Done {
  PyObject_HEAD
};

PySendResult done_send(PyObject* /*object*/, PyObject* /*value*/, PyObject** result) {
  *result = Py_NewRef(Py_None);
  return PYGEN_RETURN;
}
PyObject* done_throw(PyObject* /*object*/, PyObject* const* args, Py_ssize_t count) {
  return check_count("throw", count, 1, 3) ? raise_thrown(args, count) : nullptr;
}
PyObject* done_close(PyObject* /*object*/, PyObject* /*unused*/) { Py_RETURN_NONE; }

template <class Object, auto Send>
bool add_awaitable_type(const char* name, PyCFunction throw_method, PyCFunction close_method) {
  const PyMethodDef methods[] = {{"send", send_method<Send>, METH_O, nullptr},
                                 {"throw", throw_method, METH_FASTCALL, nullptr},
                                 {"close", close_method, METH_NOARGS, nullptr}};
  return add_type<Object>(nullptr, {.name = name,
                                    .flags = Py_TPFLAGS_DISALLOW_INSTANTIATION,
                                    .methods = methods,
                                    .slots = {{Py_am_await, slot(PyObject_SelfIter)},
                                              {Py_am_send, slot(Send)},
                                              {Py_tp_iter, slot(PyObject_SelfIter)},
                                              {Py_tp_iternext, slot(&next_slot<Send>)}}});
}

}  // namespace

PyObject* make_receive(PyObject* owner, bool json) {
  Receive* made = new_untracked<Receive>();
  if (made == nullptr) {
    return nullptr;
  }
  made->owner = Py_NewRef(owner);
  made->stage = Stage::created;
  made->json = json;
  PyObject_GC_Track(reinterpret_cast<PyObject*>(made));
  return reinterpret_cast<PyObject*>(made);
}

PyObject* done_awaitable() noexcept { return done_; }

bool make_receive_type() {
  if (add_awaitable_type<Receive, Guarded<step, PYGEN_ERROR>::call>("peercore._core.WebSocketReceive", method(throw_in),
                                                                    close) &&
      add_awaitable_type<Done, done_send>("peercore._core.WebSocketSent", method(done_throw), done_close)) {
    done_ = reinterpret_cast<PyObject*>(new_untracked<Done>());
  }
  return done_ != nullptr;
}

}  // namespace peercore::bindings
