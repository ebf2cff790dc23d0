#pragma once

#include "wire/websocket_stream.hpp"

namespace peercore::bindings {

/// peercore._core.WebSocketStream: the base class of a WebSocket's protocol.
struct StreamObject {
  PyObject_HEAD
  WebSocketStream* stream;  ///< null before __init__

  int traverse(visitproc visit, void* arg) const { return stream != nullptr ? stream->traverse(visit, arg) : 0; }
  void clear() const {
    if (stream != nullptr) {
      stream->clear();
    }
  }
  void destroy() { delete std::exchange(stream, nullptr); }
};

/// Null with RuntimeError set for an object whose __init__ did not run.
[[nodiscard]] inline WebSocketStream* require_stream(PyObject* object) {
  WebSocketStream* stream = stream_of(object);
  if (stream == nullptr) {
    PyErr_SetString(PyExc_RuntimeError, "WebSocketStream.__init__() was not called");
  }
  return stream;
}

}  // namespace peercore::bindings
