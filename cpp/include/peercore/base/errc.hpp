#pragma once

#include <string>
#include <string_view>
#include <system_error>

namespace peercore {

/// Every way a core operation can fail. The binding layer maps each value to one Python exception class (errors.cpp).
enum class Errc {
  /// A configuration value is out of range. The caller corrects the value named in the message. Python: ValueError.
  invalid_config = 1,
  /// An argument is out of range, such as a cost below one. Python: ValueError.
  invalid_argument,
  /// A single key is larger than `Limits::max_key_bytes`. Shorten or hash it. Python: ValueError.
  key_too_long,
  /// A table reached the number of entries its 32-bit handles can name. Bound it, or split it. Python: MemoryError.
  table_full,
  /// A point in time outside the years 1 to 9999. Ask for a shorter time to live. Python: OverflowError.
  time_out_of_range,
  /// Memory ran out. Nothing was changed. Python: MemoryError.
  out_of_memory,
  /// A handle was used in a child process that was forked after it was opened. Open a new one. Python: RuntimeError.
  forked,
  /// A queue's store was used after a close that was meant to be final. Python: sqlite3.ProgrammingError.
  store_closed,
  /// Another connection held the database locked for longer than the busy timeout. Nothing was changed; try again.
  /// Python: sqlite3.OperationalError.
  store_busy,
  /// The database file could not be opened or created. Check the folder and its permissions. Python:
  /// sqlite3.OperationalError.
  store_cannot_open,
  /// The disk or a quota is full. Nothing was changed. Make room and try again. Python: sqlite3.OperationalError.
  store_full,
  /// The operating system reported an error on reading, writing or syncing. Nothing was changed. Python:
  /// sqlite3.OperationalError.
  store_io,
  /// A change was asked of a store that was opened for reading, or whose file is read-only. Python:
  /// sqlite3.OperationalError.
  store_read_only,
  /// The file is not an SQLite database. It was not touched. Python: sqlite3.DatabaseError.
  store_not_a_database,
  /// The database file is damaged. Python: sqlite3.DatabaseError.
  store_corrupt,
  /// The file's tables are not those of an offline queue, or of a later version. It was not touched. Python:
  /// peercore.queue.errors.SchemaVersionError.
  store_schema,
  /// A value that the table does not allow, such as none where text is required. Python: sqlite3.IntegrityError.
  store_constraint,
  /// Any other failure that SQLite reported. Python: sqlite3.OperationalError.
  store_failed,
  /// The queue, or the recipient's part of it, holds as much as it may. Python: peercore.queue.errors.QueueFull.
  queue_full,
  /// A message that is by itself larger than all that the queue may hold. Python: peercore.queue.errors.QueueFull.
  queue_too_small,
  /// A message id that is in the queue with other content. Python: peercore.queue.errors.MessageIdConflict.
  message_id_conflict,
  /// A payload larger than the queue accepts. Python: peercore.queue.errors.PayloadTooLarge.
  payload_too_large,
  /// OpenSSL refused: its configuration does not allow the algorithm, or it has no random numbers. Nothing was signed.
  /// Python: RuntimeError.
  crypto_failed,
  /// A request that may not be sent: a bad URL, a line break in a header or in the path. Nothing was sent. Python:
  /// ValueError.
  request_refused,
  /// The name of a host has no address, or its name servers do not respond. Python:
  /// peercore.pool.errors.PeerConnectError.
  host_not_found,
  /// No address of the host took a connection. Python: peercore.pool.errors.PeerConnectError.
  connect_failed,
  /// No connection was established within the connect timeout. Python: peercore.pool.errors.PeerConnectTimeout.
  connect_timeout,
  /// All connections to the peer were busy for the time allowed for waiting. The peer is not to blame. Python:
  /// peercore.pool.errors.PoolSaturated.
  pool_saturated,
  /// The connection ended or broke before the response was complete. Python: peercore.pool.errors.PeerDisconnected.
  connection_lost,
  /// The whole request took longer than it was allowed to. Python: TimeoutError (asyncio's).
  request_timeout,
  /// TLS could not be agreed upon, or a record was not what TLS allows. Python: peercore.pool.errors.PeerTlsError.
  tls_failed,
  /// The peer's certificate is not one to trust: expired, of another name, of an unknown authority, not the pinned one.
  /// Python: peercore.pool.errors.PeerCertificateError.
  tls_certificate,
  /// The peer's response is not valid HTTP/1.1 (RFC 9112). Python: peercore.pool.errors.BadAnswer.
  http_malformed,
  /// A response larger than the limits allow, before or after its content was decoded. Python:
  /// peercore.pool.errors.AnswerTooLarge.
  http_too_large,
  /// The content of a response does not decode. Python: peercore.pool.errors.BadAnswer.
  http_encoding,
  /// The other side broke RFC 6455, or refused the handshake. Python: peercore.pool.errors.WebSocketError.
  websocket_protocol,
  /// A WebSocket message larger than the limit. Python: peercore.pool.errors.WebSocketError.
  websocket_too_large,
  /// No link was established: the other side does not speak the protocol, its handshake does not decrypt, or the
  /// signature of its identity is wrong. Python: peercore.node.errors.HandshakeError.
  link_handshake,
  /// The peer's identity is not the expected one. Python: peercore.node.errors.WrongPeerError.
  link_wrong_peer,
  /// The peer sent a record or a frame that the wire format does not allow; the link has been ended. Python:
  /// peercore.node.errors.ProtocolViolation.
  link_protocol,
  /// A message larger than the limit of either side. It was not sent. Python: peercore.node.errors.MessageTooLarge.
  link_too_large,
  /// The peer's send queue is full. Python: peercore.node.errors.SendQueueFull.
  link_queue_full,
  /// The peer could not be reached, or not again, before the message was acknowledged. Python:
  /// peercore.node.errors.LinkLost.
  link_lost,
};

/// Number of the last `Errc`; a test walks 1..kLastErrc to see that each one has a message and a Python class.
inline constexpr int kLastErrc = static_cast<int>(Errc::link_lost);

[[nodiscard]] const std::error_category& core_category() noexcept;
[[nodiscard]] std::error_code make_error_code(Errc code) noexcept;

/// What went wrong, with the text a person reads. Value type, safe to copy between threads.
struct Error {
  Errc code;
  std::string detail;
  /// The `errno` with which a connection attempt failed, such as ECONNREFUSED. 0 for other errors.
  int os_error = 0;

  /// `detail` when there is one, else the category's message for the code.
  [[nodiscard]] std::string message() const;
};

}  // namespace peercore

template <>
struct std::is_error_code_enum<peercore::Errc> : std::true_type {};
