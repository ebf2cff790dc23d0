#include "base/errors.hpp"

#include <array>

namespace peercore::bindings {

namespace {

struct ClassName {
  const char* module;
  const char* name;
};

ClassName class_name_of(Errc code) noexcept {
  constexpr const char* kQueue = "peercore.queue.errors";
  constexpr const char* kPool = "peercore.pool.errors";
  constexpr const char* kNode = "peercore.node.errors";
  switch (code) {
    case Errc::invalid_config:
    case Errc::invalid_argument:
    case Errc::key_too_long:
    case Errc::request_refused:
      return {"builtins", "ValueError"};
    case Errc::time_out_of_range:
      return {"builtins", "OverflowError"};
    case Errc::table_full:
    case Errc::out_of_memory:
      return {"builtins", "MemoryError"};
    case Errc::forked:
    case Errc::crypto_failed:
      return {"builtins", "RuntimeError"};
    case Errc::store_closed:
      return {"sqlite3", "ProgrammingError"};
    case Errc::store_busy:
    case Errc::store_cannot_open:
    case Errc::store_full:
    case Errc::store_io:
    case Errc::store_read_only:
    case Errc::store_failed:
      return {"sqlite3", "OperationalError"};
    case Errc::store_not_a_database:
    case Errc::store_corrupt:
      return {"sqlite3", "DatabaseError"};
    case Errc::store_constraint:
      return {"sqlite3", "IntegrityError"};
    case Errc::store_schema:
      return {kQueue, "SchemaVersionError"};
    case Errc::queue_full:
    case Errc::queue_too_small:
      return {kQueue, "QueueFull"};
    case Errc::message_id_conflict:
      return {kQueue, "MessageIdConflict"};
    case Errc::payload_too_large:
      return {kQueue, "PayloadTooLarge"};
    case Errc::host_not_found:
      return {kPool, "PeerNotFound"};
    case Errc::connect_failed:
      return {kPool, "PeerConnectError"};
    case Errc::connect_timeout:
      return {kPool, "PeerConnectTimeout"};
    case Errc::pool_saturated:
      return {kPool, "PoolSaturated"};
    case Errc::connection_lost:
      return {kPool, "PeerDisconnected"};
    case Errc::request_timeout:
      return {"asyncio", "TimeoutError"};
    case Errc::tls_failed:
      return {kPool, "PeerTlsError"};
    case Errc::tls_certificate:
      return {kPool, "PeerCertificateError"};
    case Errc::http_malformed:
    case Errc::http_encoding:
      return {kPool, "BadAnswer"};
    case Errc::http_too_large:
      return {kPool, "AnswerTooLarge"};
    case Errc::websocket_protocol:
    case Errc::websocket_too_large:
      return {kPool, "WebSocketError"};
    case Errc::link_handshake:
      return {kNode, "HandshakeError"};
    case Errc::link_wrong_peer:
      return {kNode, "WrongPeerError"};
    case Errc::link_protocol:
      return {kNode, "ProtocolViolation"};
    case Errc::link_too_large:
      return {kNode, "MessageTooLarge"};
    case Errc::link_queue_full:
      return {kNode, "SendQueueFull"};
    case Errc::link_lost:
      return {kNode, "LinkLost"};
  }
  return {"builtins", "SystemError"};
}

}  // namespace

// A class is imported when it is first raised: importing this module must not import sqlite3.
PyObject* exception_class(Errc code) noexcept {
  static std::array<PyObject*, kLastErrc + 1> classes{};
  const auto [module, name] = class_name_of(code);
  PyObject* const found = import_cached(classes[static_cast<std::size_t>(code)], module, name);
  if (found == nullptr) {
    PyErr_Clear();
    return PyExc_RuntimeError;
  }
  return found;
}

std::nullptr_t raise(const Error& error) {
  PyErr_SetString(exception_class(error.code), error.message().c_str());
  return nullptr;
}

}  // namespace peercore::bindings
