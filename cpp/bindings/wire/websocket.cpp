// The methods of a WebSocketStream that run for every message.
#include "wire/websocket.hpp"

#include <memory>

#include "base/byte_view.hpp"
#include "base/errors.hpp"
#include "base/registration.hpp"

namespace peercore::bindings {
namespace {

using wire::websocket::Opcode;
using wire::websocket::Role;

WebSocketStream*& stream_field(PyObject* object) noexcept { return reinterpret_cast<StreamObject*>(object)->stream; }

int init(PyObject* object, PyObject* args, PyObject* kwargs) {
  static const char* names[] = {"loop", "buffer", "max_message_bytes", "server", nullptr};
  PyObject *loop = nullptr, *buffer = nullptr;
  Py_ssize_t bytes = 0;
  int server = 0;
  if (PyArg_ParseTupleAndKeywords(args, kwargs, "OOn|p", const_cast<char**>(names), &loop, &buffer, &bytes, &server) ==
      0) {
    return -1;
  }
  if (bytes < 1 || stream_field(object) != nullptr) {
    PyErr_SetString(PyExc_ValueError, "max_message_bytes must be at least 1, and __init__() is called once");
    return -1;
  }
  auto made = std::make_unique<WebSocketStream>(
      object, loop, buffer,
      WebSocketStream::Options{server != 0 ? Role::server : Role::client, static_cast<std::size_t>(bytes)});
  if (!made->buffer_ok()) {
    return -1;
  }
  stream_field(object) = made.release();
  return 0;
}

PyObject* none_or_null(bool good) { return good ? Py_NewRef(Py_None) : nullptr; }

// ---- asyncio.BufferedProtocol

PyObject* get_buffer(PyObject* object, PyObject* /*size_hint*/) {
  const WebSocketStream* stream = require_stream(object);
  return stream != nullptr ? Py_NewRef(stream->buffer()) : nullptr;
}

PyObject* buffer_updated(PyObject* object, PyObject* size) {
  WebSocketStream* stream = require_stream(object);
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
  WebSocketStream* stream = require_stream(object);
  const ByteView bytes(data);
  return stream != nullptr && bytes.ok() ? none_or_null(stream->feed(bytes.bytes())) : nullptr;
}

// ---- messages

// What a send returns: an awaitable, over at once unless the transport has asked to wait.
PyObject* sent(PyObject* object, const WebSocketStream& stream) {
  return stream.write_paused() ? PyObject_CallMethod(object, "_drained", nullptr) : Py_NewRef(done_awaitable());
}

PyObject* send(PyObject* object, PyObject* message) {
  WebSocketStream* stream = require_stream(object);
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
  WebSocketStream* stream = require_stream(object);
  return stream != nullptr && stream->send_json(message) ? sent(object, *stream) : nullptr;
}

PyObject* receive(PyObject* object, PyObject* /*unused*/) {
  return require_stream(object) != nullptr ? make_receive(object, false) : nullptr;
}

PyObject* receive_json(PyObject* object, PyObject* /*unused*/) {
  return require_stream(object) != nullptr ? make_receive(object, true) : nullptr;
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
     "receive_json($self)\n--\n\nWait for the next message and return what its JSON text says."}};

}  // namespace

WebSocketStream* stream_of(PyObject* owner) noexcept { return stream_field(owner); }

bool register_websocket(PyObject* module) {
  return intern_stream_names() && make_receive_type() &&
         add_type<StreamObject>(module, {.name = "peercore._core.WebSocketStream",
                                         .create = PyType_GenericNew,
                                         .methods = methods,
                                         .slots = {{Py_tp_init, slot(Guarded<init, -1>::call)}}});
}

}  // namespace peercore::bindings
