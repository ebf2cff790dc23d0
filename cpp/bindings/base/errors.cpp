#include "base/errors.hpp"

#include "base/registration.hpp"

namespace peercore::bindings {

namespace {

// Classes that live in Python modules are fetched when they are first raised: importing this module must not import
// sqlite3. The reference is kept for good.
PyObject* class_of(PyObject*& kept, const char* module, const char* name) noexcept {
  if (kept == nullptr) {
    const Ref imported = Ref::steal(PyImport_ImportModule(module));
    kept = imported ? PyObject_GetAttrString(imported.get(), name) : nullptr;
  }
  if (kept == nullptr) {
    PyErr_Clear();
    return PyExc_RuntimeError;
  }
  return kept;
}

PyObject* sqlite3_class(const char* name, PyObject*& kept) noexcept { return class_of(kept, "sqlite3", name); }
PyObject* queue_class(const char* name, PyObject*& kept) noexcept {
  return class_of(kept, "peercore.queue.errors", name);
}

PyObject* store_class(Errc code) noexcept {
  static PyObject *operational, *database, *integrity, *programming, *schema, *full, *conflict, *too_large;
  switch (code) {
    case Errc::store_closed:
      return sqlite3_class("ProgrammingError", programming);
    case Errc::store_not_a_database:
    case Errc::store_corrupt:
      return sqlite3_class("DatabaseError", database);
    case Errc::store_constraint:
      return sqlite3_class("IntegrityError", integrity);
    case Errc::store_schema:
      return queue_class("SchemaVersionError", schema);
    case Errc::queue_full:
    case Errc::queue_too_small:
      return queue_class("QueueFull", full);
    case Errc::message_id_conflict:
      return queue_class("MessageIdConflict", conflict);
    case Errc::payload_too_large:
      return queue_class("PayloadTooLarge", too_large);
    default:
      return sqlite3_class("OperationalError", operational);
  }
}

PyObject* pool_class(const char* name, PyObject*& kept) noexcept {
  return class_of(kept, "peercore.pool.errors", name);
}

PyObject* connection_class(Errc code) noexcept {
  static PyObject *connect, *connect_time, *saturated, *disconnected, *timeout, *tls, *certificate, *bad, *large,
      *socket, *not_found;
  switch (code) {
    case Errc::host_not_found:
      return pool_class("PeerNotFound", not_found);
    case Errc::connect_failed:
      return pool_class("PeerConnectError", connect);
    case Errc::connect_timeout:
      return pool_class("PeerConnectTimeout", connect_time);
    case Errc::pool_saturated:
      return pool_class("PoolSaturated", saturated);
    case Errc::connection_lost:
      return pool_class("PeerDisconnected", disconnected);
    case Errc::request_timeout:
      return class_of(timeout, "asyncio", "TimeoutError");
    case Errc::tls_failed:
      return pool_class("PeerTlsError", tls);
    case Errc::tls_certificate:
      return pool_class("PeerCertificateError", certificate);
    case Errc::http_too_large:
      return pool_class("AnswerTooLarge", large);
    case Errc::websocket_protocol:
    case Errc::websocket_too_large:
      return pool_class("WebSocketError", socket);
    default:
      return pool_class("BadAnswer", bad);
  }
}

PyObject* link_class(Errc code) noexcept {
  static PyObject *handshake, *wrong_peer, *violation, *too_large, *full, *lost;
  constexpr const char* kModule = "peercore.node.errors";
  switch (code) {
    case Errc::link_handshake:
      return class_of(handshake, kModule, "HandshakeError");
    case Errc::link_wrong_peer:
      return class_of(wrong_peer, kModule, "WrongPeerError");
    case Errc::link_protocol:
      return class_of(violation, kModule, "ProtocolViolation");
    case Errc::link_too_large:
      return class_of(too_large, kModule, "MessageTooLarge");
    case Errc::link_queue_full:
      return class_of(full, kModule, "SendQueueFull");
    default:
      return class_of(lost, kModule, "LinkLost");
  }
}

}  // namespace

PyObject* exception_class(Errc code) noexcept {
  switch (code) {
    case Errc::invalid_config:
    case Errc::invalid_argument:
    case Errc::key_too_long:
    case Errc::request_refused:
      return PyExc_ValueError;
    case Errc::time_out_of_range:
      return PyExc_OverflowError;
    case Errc::table_full:
    case Errc::out_of_memory:
      return PyExc_MemoryError;
    case Errc::forked:
    case Errc::crypto_failed:
      return PyExc_RuntimeError;
    case Errc::store_closed:
    case Errc::store_busy:
    case Errc::store_cannot_open:
    case Errc::store_full:
    case Errc::store_io:
    case Errc::store_read_only:
    case Errc::store_not_a_database:
    case Errc::store_corrupt:
    case Errc::store_schema:
    case Errc::store_constraint:
    case Errc::store_failed:
    case Errc::queue_full:
    case Errc::queue_too_small:
    case Errc::message_id_conflict:
    case Errc::payload_too_large:
      return store_class(code);
    case Errc::host_not_found:
    case Errc::connect_failed:
    case Errc::connect_timeout:
    case Errc::pool_saturated:
    case Errc::connection_lost:
    case Errc::request_timeout:
    case Errc::tls_failed:
    case Errc::tls_certificate:
    case Errc::http_malformed:
    case Errc::http_too_large:
    case Errc::http_encoding:
    case Errc::websocket_protocol:
    case Errc::websocket_too_large:
      return connection_class(code);
    case Errc::link_handshake:
    case Errc::link_wrong_peer:
    case Errc::link_protocol:
    case Errc::link_too_large:
    case Errc::link_queue_full:
    case Errc::link_lost:
      return link_class(code);
  }
  return PyExc_SystemError;
}

std::nullptr_t raise(const Error& error) {
  PyErr_SetString(exception_class(error.code), error.message().c_str());
  return nullptr;
}

Ref take_exception() {
  PyObject *type = nullptr, *value = nullptr, *traceback = nullptr;
  PyErr_Fetch(&type, &value, &traceback);
  PyErr_NormalizeException(&type, &value, &traceback);
  Py_XDECREF(type);
  Py_XDECREF(traceback);
  return Ref::steal(value);
}

namespace {

PyObject* error_table(PyObject* /*module*/, PyObject* /*unused*/) {
  Ref table = Ref::steal(PyDict_New());
  for (int value = 1; table && value <= kLastErrc; ++value) {
    const auto code = static_cast<Errc>(value);
    if (PyDict_SetItemString(table.get(), make_error_code(code).message().c_str(), exception_class(code)) < 0) {
      return nullptr;
    }
  }
  return table.release();
}

}  // namespace

bool register_errors(PyObject* module) {
  static std::array<PyMethodDef, 2> functions = {
      {{"error_table", Guarded<error_table>::call, METH_NOARGS,
        "error_table(): the core's error messages, each with the exception class that it is raised as."},
       {nullptr, nullptr, 0, nullptr}}};
  return PyModule_AddFunctions(module, functions.data()) == 0;
}

}  // namespace peercore::bindings
