#pragma once

#include <cstdint>
#include <string>

#include "peercore/base/result.hpp"
#include "peercore/storage/ofd_locks.hpp"

namespace peercore::storage {

/// Keeps other processes from damaging the database of a connection that has lost its POSIX locks.
///
/// A process loses those whenever it closes any descriptor of the file, as a task does that copies the directory, and
/// SQLite does not notice. A guard backs the two locks that protect the data with OFD locks:
///
/// - The lock that a connection in WAL mode holds for its lifetime. Without it, the next process to close the database
///   takes itself for the last user and deletes the write-ahead log (WAL). All later commits go to a deleted file.
/// - The writer's lock. Without it, another process writes at the same time, or rolls back a commit in progress.
///
/// Each connection has its own guard. For a WAL, take it once the connection has read in that mode. Call `before_close`
/// before the connection closes or leaves WAL mode, and destroy the guard afterwards. Not thread-safe.
class DatabaseGuard {
 public:
  /// Guards nothing.
  DatabaseGuard() = default;

  // `path` must have no symbolic link. These fail as `OfdLocks::open` and `OfdLocks::hold` do.
  [[nodiscard]] static Result<DatabaseGuard> for_rollback_journal(const std::string& path);
  [[nodiscard]] static Result<DatabaseGuard> for_shared_wal(const std::string& path);
  /// For `locking_mode = EXCLUSIVE`, whose write lock leaves no room for the read locks of a shared WAL.
  [[nodiscard]] static Result<DatabaseGuard> for_exclusive_wal(const std::string& path);

  /// Call it as soon as SQLite has begun a write transaction. False if the lock has already been lost. Another
  /// process may then have written, so the transaction must be rolled back.
  [[nodiscard]] bool begin_write() noexcept;
  /// Call it after the commit or rollback. It may be repeated.
  void end_write() noexcept;

  /// Lets SQLite lock the database exclusively, which the last connection does to checkpoint and delete the WAL.
  void before_close() noexcept;

 private:
  enum class Mode : std::uint8_t { rollback_journal, shared_wal, exclusive_wal };

  Mode mode_ = Mode::rollback_journal;
  OfdLocks database_;
  OfdLocks wal_index_;
};

}  // namespace peercore::storage
