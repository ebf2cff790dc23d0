// _core.WebSocketStream: base class of the protocol of a WebSocket. Its hot methods are raw C-API.

#include <limits>

#include "base/byte_view.hpp"
#include "base/errors.hpp"
#include "base/registration.hpp"
#include "wire/websocket_stream.hpp"

namespace peercore::bindings {
namespace {

using wire::websocket::Opcode;
using wire::websocket::Role;

struct StreamObject {
  PyObject_HEAD
  WebSocketStream* stream;
};

WebSocketStream*& held(PyObject* object) noexcept { return reinterpret_cast<StreamObject*>(object)->stream; }

// Null with RuntimeError set for an object whose __init__ did not run.
WebSocketStream* ready(PyObject* object) {
  WebSocketStream* stream = held(object);
  if (stream == nullptr) {
    PyErr_SetString(PyExc_RuntimeError, "WebSocketStream.__init__() was not called");
  }
  return stream;
}

int init(PyObject* object, PyObject* args, PyObject* kwargs) {
  static const char* names[] = {"loop", "buffer", "max_message_bytes", "server", nullptr};
  PyObject *loop = nullptr, *buffer = nullptr;
  Py_ssize_t bytes = 0;
  int server = 0;
  if (PyArg_ParseTupleAndKeywords(args, kwargs, "OOn|p", const_cast<char**>(names), &loop, &buffer, &bytes, &server) ==
      0) {
    return -1;
  }
  if (bytes < 1 || held(object) != nullptr) {
    PyErr_SetString(PyExc_ValueError, "max_message_bytes must be at least 1, and __init__() is called once");
    return -1;
  }
  auto made = std::make_unique<WebSocketStream>(
      object, loop, buffer,
      WebSocketStream::Options{server != 0 ? Role::server : Role::client, static_cast<std::size_t>(bytes)});
  if (!made->buffer_ok()) {
    return -1;
  }
  held(object) = made.release();
  return 0;
}

PyObject* none_or_null(bool good) { return good ? Py_NewRef(Py_None) : nullptr; }

// ---- asyncio.BufferedProtocol

PyObject* get_buffer(PyObject* object, PyObject* /*size_hint*/) {
  const WebSocketStream* stream = ready(object);
  return stream != nullptr ? Py_NewRef(stream->buffer()) : nullptr;
}

PyObject* buffer_updated(PyObject* object, PyObject* size) {
  WebSocketStream* stream = ready(object);
  const Py_ssize_t received = stream != nullptr ? PyLong_AsSsize_t(size) : -1;
  if (received < 0 || static_cast<std::size_t>(received) > stream->buffer_size()) {
    if (PyErr_Occurred() == nullptr) {
      PyErr_SetString(PyExc_ValueError, "buffer_updated() takes a number of bytes in the buffer");
    }
    return nullptr;
  }
  return none_or_null(stream->feed(stream->received(static_cast<std::size_t>(received))));
}

PyObject* feed(PyObject* object, PyObject* data) {
  WebSocketStream* stream = ready(object);
  const ByteView bytes(data);
  return stream != nullptr && bytes.ok() ? none_or_null(stream->feed(bytes.bytes())) : nullptr;
}

// ---- messages

// What a send returns: an awaitable, over at once unless the transport has asked to wait.
PyObject* sent(PyObject* object, const WebSocketStream& stream) {
  return stream.write_paused() ? PyObject_CallMethod(object, "_drained", nullptr) : Py_NewRef(done_awaitable());
}

PyObject* send(PyObject* object, PyObject* message) {
  WebSocketStream* stream = ready(object);
  if (stream == nullptr) {
    return nullptr;
  }
  if (PyUnicode_Check(message)) {
    Py_ssize_t size = 0;
    const char* text = PyUnicode_AsUTF8AndSize(message, &size);
    if (text == nullptr || !stream->send(Opcode::text, {text, static_cast<std::size_t>(size)})) {
      return nullptr;
    }
  } else {
    const ByteView bytes(message);
    if (!bytes.ok() || !stream->send(Opcode::binary, bytes.bytes())) {
      return nullptr;
    }
  }
  return sent(object, *stream);
}

PyObject* send_json(PyObject* object, PyObject* message) {
  WebSocketStream* stream = ready(object);
  return stream != nullptr && stream->send_json(message) ? sent(object, *stream) : nullptr;
}

PyObject* receive(PyObject* object, PyObject* /*unused*/) {
  return ready(object) != nullptr ? make_receive(object, false) : nullptr;
}

PyObject* receive_json(PyObject* object, PyObject* /*unused*/) {
  return ready(object) != nullptr ? make_receive(object, true) : nullptr;
}

// ---- for the Python half

PyObject* has_message(PyObject* object, PyObject* /*unused*/) {
  const WebSocketStream* stream = ready(object);
  return stream != nullptr ? PyBool_FromLong(stream->has_message() ? 1 : 0) : nullptr;
}

PyObject* send_control(PyObject* object, PyObject* const* args, Py_ssize_t count) {
  WebSocketStream* stream = ready(object);
  if (stream == nullptr || count != 2) {
    return stream == nullptr ? nullptr : PyErr_Format(PyExc_TypeError, "_send_ping takes an opcode and bytes");
  }
  const long opcode = PyLong_AsLong(args[0]);
  const ByteView bytes(args[1]);
  if (!bytes.ok() || (opcode == -1 && PyErr_Occurred() != nullptr)) {
    return nullptr;
  }
  return none_or_null(stream->send(opcode == 10 ? Opcode::pong : Opcode::ping, bytes.bytes()));
}

PyObject* send_close(PyObject* object, PyObject* const* args, Py_ssize_t count) {
  WebSocketStream* stream = ready(object);
  if (stream == nullptr || count != 2) {
    return stream == nullptr ? nullptr : PyErr_Format(PyExc_TypeError, "_send_close takes a code and bytes");
  }
  const long code = PyLong_AsLong(args[0]);
  const ByteView reason(args[1]);
  if (!reason.ok() || (code == -1 && PyErr_Occurred() != nullptr)) {
    return nullptr;
  }
  if (code < 0 || code > std::numeric_limits<std::uint16_t>::max()) {
    return PyErr_Format(PyExc_ValueError, "close code %ld may not be sent", code);
  }
  return none_or_null(stream->send_close(static_cast<std::uint16_t>(code), reason.bytes()));
}

PyObject* attach(PyObject* object, PyObject* const* args, Py_ssize_t count) {
  WebSocketStream* stream = ready(object);
  const long fd = stream != nullptr && count == 2 ? PyLong_AsLong(args[1]) : -2;
  if (fd < -1 || fd > std::numeric_limits<int>::max() || PyErr_Occurred() != nullptr) {
    return PyErr_Occurred() != nullptr ? nullptr
                                       : PyErr_Format(PyExc_TypeError, "_attach takes a transport and a descriptor");
  }
  stream->attach(args[0], static_cast<int>(fd));
  Py_RETURN_NONE;
}

PyObject* detach(PyObject* object, PyObject* /*unused*/) {
  if (WebSocketStream* stream = held(object); stream != nullptr) {
    stream->detach();
  }
  Py_RETURN_NONE;
}

PyObject* set_callback(PyObject* object, PyObject* callback) {
  WebSocketStream* stream = ready(object);
  if (stream == nullptr) {
    return nullptr;
  }
  stream->set_callback(callback);
  Py_RETURN_NONE;
}

PyObject* set_write_paused(PyObject* object, PyObject* paused) {
  WebSocketStream* stream = ready(object);
  return none_or_null(stream != nullptr && stream->set_write_paused(paused == Py_True));
}

template <auto Method>
PyObject* with_exception(PyObject* object, PyObject* exception) {
  WebSocketStream* stream = ready(object);
  if (stream == nullptr || !PyExceptionInstance_Check(exception)) {
    return stream == nullptr ? nullptr : PyErr_Format(PyExc_TypeError, "expected an exception");
  }
  (stream->*Method)(exception);
  Py_RETURN_NONE;
}

int traverse(PyObject* object, visitproc visit, void* arg) {
  Py_VISIT(Py_TYPE(object));
  const WebSocketStream* stream = held(object);
  return stream != nullptr ? stream->traverse(visit, arg) : 0;
}

int clear(PyObject* object) {
  if (WebSocketStream* stream = held(object); stream != nullptr) {
    stream->clear();
  }
  return 0;
}

void dealloc(PyObject* object) {
  PyObject_GC_UnTrack(object);
  PyTypeObject* type = Py_TYPE(object);
  delete std::exchange(held(object), nullptr);
  type->tp_free(object);
  Py_DECREF(type);
}

PyMethodDef methods[] = {
    {"get_buffer", method(get_buffer), METH_O,
     "get_buffer($self, sizehint, /)\n--\n\nWhere the transport is to put bytes."},
    {"buffer_updated", method(Guarded<buffer_updated>::call), METH_O,
     "buffer_updated($self, nbytes, /)\n--\n\nTake in the first `nbytes` bytes of the buffer."},
    {"feed", method(Guarded<feed>::call), METH_O,
     "feed($self, data, /)\n--\n\nTake in bytes that came some other way."},
    {"send", method(Guarded<send>::call), METH_O,
     "send($self, message, /)\n--\n\nSend a str as text, bytes as binary. Sent when this returns; await it for the "
     "transport's "
     "sake."},
    {"send_json", method(Guarded<send_json>::call), METH_O,
     "send_json($self, message, /)\n--\n\nSend an object as JSON text."},
    {"receive", method(receive), METH_NOARGS,
     "receive($self)\n--\n\nWait for the next message: str or bytes. A cancelled wait loses none."},
    {"receive_json", method(receive_json), METH_NOARGS,
     "receive_json($self)\n--\n\nWait for the next message and return what its JSON text says."},
    {"_has_message", method(has_message), METH_NOARGS, nullptr},
    {"_send_control", method(Guarded<send_control>::call), METH_FASTCALL, nullptr},
    {"_send_close", method(Guarded<send_close>::call), METH_FASTCALL, nullptr},
    {"_attach", method(attach), METH_FASTCALL, nullptr},
    {"_detach", method(detach), METH_NOARGS, nullptr},
    {"_set_callback", method(set_callback), METH_O, nullptr},
    {"_set_write_paused", method(Guarded<set_write_paused>::call), METH_O, nullptr},
    {"_begin_closing", method(with_exception<&WebSocketStream::begin_closing>), METH_O, nullptr},
    {"_end", method(Guarded<with_exception<&WebSocketStream::end>>::call), METH_O, nullptr},
    {nullptr, nullptr, 0, nullptr},
};

PyType_Slot slots[] = {
    {Py_tp_new, slot(PyType_GenericNew)},
    {Py_tp_init, slot(Guarded<init, -1>::call)},
    {Py_tp_dealloc, slot(dealloc)},
    {Py_tp_traverse, slot(traverse)},
    {Py_tp_clear, slot(clear)},
    {Py_tp_methods, methods},
    {0, nullptr},
};
PyType_Spec spec = {"peercore._core.WebSocketStream", sizeof(StreamObject), 0,
                    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE | Py_TPFLAGS_HAVE_GC, slots};

}  // namespace

WebSocketStream* stream_of(PyObject* owner) noexcept { return held(owner); }

bool register_websocket(PyObject* module) {
  PyTypeObject* type = nullptr;
  return intern_stream_names() && make_receive_type() && add_type(module, spec, type);
}

}  // namespace peercore::bindings
