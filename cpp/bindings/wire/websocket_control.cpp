// The methods by which websocket_connection.py opens, pauses and closes a WebSocketStream.
#include "base/bindings.hpp"
#include "wire/websocket.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

WebSocketStream& checked_stream(py::handle object) {
  WebSocketStream* const stream = require_stream(&checked_cast<StreamObject>(object).ob_base);
  throw_unless(stream != nullptr);
  return *stream;
}

template <auto Method>
void with_exception(py::handle self, py::handle exception) {
  if (!PyExceptionInstance_Check(exception.ptr())) {
    throw py::type_error("expected an exception");
  }
  (checked_stream(self).*Method)(exception.ptr());
}

}  // namespace

[[gnu::cold]] void add_websocket_methods() {
  def_method<StreamObject>("_attach", [](py::handle self, py::handle transport, int fd) {
    checked_stream(self).attach(transport.ptr(), fd);
  });
  def_method<StreamObject>("_detach", [](py::handle self) { checked_stream(self).detach(); });
  def_method<StreamObject>("_has_message", [](py::handle self) { return checked_stream(self).has_message(); });
  def_method<StreamObject>(
      "_set_callback", [](py::handle self, py::handle callback) { checked_stream(self).set_callback(callback.ptr()); });
  def_method<StreamObject>("_set_read_ahead",
                           [](py::handle self, std::size_t bytes) { checked_stream(self).set_read_ahead(bytes); });
  def_method<StreamObject>("_drop_messages", [](py::handle self) { return checked_stream(self).drop_messages(); });
  def_method<StreamObject>("_unread_bytes", [](py::handle self) { return checked_stream(self).unread_bytes(); });
  def_method<StreamObject>("_set_write_paused", [](py::handle self, bool paused) {
    throw_unless(checked_stream(self).set_write_paused(paused));
  });
  def_method<StreamObject>("_send_control", [](py::handle self, int opcode, py::handle payload) {
    using wire::websocket::Opcode;
    throw_unless(checked_stream(self).send(opcode == 10 ? Opcode::pong : Opcode::ping, view_of(payload).bytes()));
  });
  def_method<StreamObject>("_send_close", [](py::handle self, long code, py::handle reason) {
    if (!std::in_range<std::uint16_t>(code)) {
      throw py::value_error("close code " + std::to_string(code) + " may not be sent");
    }
    throw_unless(checked_stream(self).send_close(static_cast<std::uint16_t>(code), view_of(reason).bytes()));
  });
  def_method<StreamObject>("_begin_closing", &with_exception<&WebSocketStream::begin_closing>);
  def_method<StreamObject>("_end", &with_exception<&WebSocketStream::end>);
}

}  // namespace peercore::bindings
