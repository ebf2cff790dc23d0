#pragma once

#include <memory>

struct sqlite3_file;  // NOLINT(readability-identifier-naming): SQLite's name

namespace peercore::storage {

/// Joins a commit's writes to the write-ahead log (WAL). SQLite makes two system calls for each page, and a single
/// enqueue changes six pages.
///
/// The connection must have `synchronous = FULL`. SQLite then syncs the WAL before it shows a commit to anybody, and
/// that sync first writes the buffer. Writes outside a commit are never held back: after a rollback, they could
/// overwrite what another connection has committed since.
///
/// It serves one connection, and must outlive it. Not thread-safe.
class WalBuffer {
 public:
  WalBuffer();
  WalBuffer(const WalBuffer&) = delete;
  WalBuffer& operator=(const WalBuffer&) = delete;
  ~WalBuffer();

  /// Intercepts the methods of the connection's WAL, which has just been opened.
  void attach(sqlite3_file& wal) noexcept;

  /// Holds writes back until the WAL is next synced, read, truncated or asked for its size. That call then also
  /// reports their errors. Syncing only the WAL's header does not end this.
  void begin_commit() noexcept;
  /// Discards what a failed commit has left in the buffer.
  void end_commit() noexcept;

 private:
  class Hook;
  std::unique_ptr<Hook> hook_;
};

}  // namespace peercore::storage
