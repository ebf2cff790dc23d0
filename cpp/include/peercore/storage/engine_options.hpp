#pragma once

#include <chrono>
#include <cstdint>
#include <string>

#include "peercore/queue/queue.hpp"

namespace peercore::storage {

/// How SQLite keeps a transaction undoable. `as_found` leaves a file as it is and gives new ones a rollback journal.
enum class JournalMode : std::uint8_t { as_found, rollback, wal };

struct EngineOptions {
  std::string path;
  queue::Config queue;
  JournalMode journal = JournalMode::as_found;
  /// How long a change waits for other connections' locks before it fails with Errc::store_busy. v1.2's figure.
  std::chrono::milliseconds busy_timeout{5000};
  /// Nothing is created or changed; a change fails with Errc::store_read_only.
  bool read_only = false;
  /// A file that the engine creates has mode 0600. False: 0644, less the umask, as SQLite and v1.2 make it.
  bool private_file = true;
  /// Max rows in one transaction, so that it holds the lock for tens of milliseconds only.
  std::size_t max_batch = 2048;
  /// How long an open transaction waits for the other jobs of a burst (see `QueueEngine::begin_burst`).
  std::chrono::microseconds gather{2000};
  /// Bytes of page cache of the writer and of each reader.
  std::size_t cache_bytes = std::size_t{16} << 20U;
  /// Threads that read, each with a connection.
  std::size_t readers = 2;
  /// Name of an SQLite VFS; empty for the default one. Tests put a recording one here.
  std::string vfs;
};

}  // namespace peercore::storage
