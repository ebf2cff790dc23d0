#include "peercore/base/errc.hpp"

namespace peercore {
namespace {

class CoreCategory final : public std::error_category {
 public:
  [[nodiscard]] const char* name() const noexcept override { return "peercore"; }

  [[nodiscard]] std::string message(int value) const override {
    switch (static_cast<Errc>(value)) {
      case Errc::invalid_config:
        return "invalid configuration";
      case Errc::invalid_argument:
        return "invalid argument";
      case Errc::key_too_long:
        return "key too long";
      case Errc::table_full:
        return "table is full";
      case Errc::time_out_of_range:
        return "date value out of range";
      case Errc::out_of_memory:
        return "out of memory";
      case Errc::forked:
        return "opened before this process was forked; open it again in the child";
      case Errc::store_closed:
        return "the queue is closed";
      case Errc::store_busy:
        return "database is locked";
      case Errc::store_cannot_open:
        return "unable to open database file";
      case Errc::store_full:
        return "database or disk is full";
      case Errc::store_io:
        return "disk I/O error";
      case Errc::store_read_only:
        return "attempt to write a readonly database";
      case Errc::store_not_a_database:
        return "file is not a database";
      case Errc::store_corrupt:
        return "database disk image is malformed";
      case Errc::store_schema:
        return "not the schema of an offline queue";
      case Errc::store_constraint:
        return "constraint failed";
      case Errc::store_failed:
        return "database error";
      case Errc::queue_full:
        return "queue is full";
      case Errc::queue_too_small:
        return "message is larger than the queue";
      case Errc::message_id_conflict:
        return "message id is taken by another message";
      case Errc::payload_too_large:
        return "payload too large";
      case Errc::crypto_failed:
        return "OpenSSL refused";
      case Errc::request_refused:
        return "request refused";
      case Errc::host_not_found:
        return "host not found";
      case Errc::connect_failed:
        return "cannot connect";
      case Errc::connect_timeout:
        return "connect timed out";
      case Errc::pool_saturated:
        return "all connections to the peer are busy";
      case Errc::connection_lost:
        return "connection lost";
      case Errc::request_timeout:
        return "request timed out";
      case Errc::tls_failed:
        return "TLS failed";
      case Errc::tls_certificate:
        return "certificate not trusted";
      case Errc::http_malformed:
        return "not an HTTP/1.1 response";
      case Errc::http_too_large:
        return "response too large";
      case Errc::http_encoding:
        return "content does not decode";
      case Errc::websocket_protocol:
        return "WebSocket protocol error";
      case Errc::websocket_too_large:
        return "WebSocket message too large";
      case Errc::link_handshake:
        return "link handshake failed";
      case Errc::link_wrong_peer:
        return "peer identity mismatch";
      case Errc::link_protocol:
        return "the peer violated the link protocol";
      case Errc::link_too_large:
        return "message too large";
      case Errc::link_queue_full:
        return "the peer's send queue is full";
      case Errc::link_lost:
        return "the link to the peer was lost";
    }
    return "unknown error";
  }
};

}  // namespace

const std::error_category& core_category() noexcept {
  static const CoreCategory category;
  return category;
}

std::error_code make_error_code(Errc code) noexcept { return {static_cast<int>(code), core_category()}; }

std::string Error::message() const { return detail.empty() ? make_error_code(code).message() : detail; }

}  // namespace peercore
