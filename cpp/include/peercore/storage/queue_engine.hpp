#pragma once

#include <chrono>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "peercore/queue/queue.hpp"
#include "peercore/storage/job.hpp"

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
  /// How long an open transaction waits for the rest of a loop's turn (see `begin_turn`).
  std::chrono::microseconds gather{2000};
  /// Bytes of page cache of the writer and of each reader.
  std::size_t cache_bytes = std::size_t{16} << 20U;
  /// Threads that read, each with a connection.
  std::size_t readers = 2;
  /// Name of an SQLite VFS; empty for the default one. Tests put a recording one here.
  std::string vfs;
};

/// Numbers of the engine itself; the rules' own are in queue::Counters.
struct EngineCounters {
  std::uint64_t commits = 0;
  std::uint64_t largest_batch = 0;
  std::uint64_t busy_waits = 0;
  std::uint64_t blocked = 0;  ///< jobs that had to wait for room
  std::uint64_t withdrawn = 0;
  std::uint64_t corrupt = 0;  ///< unreadable rows that were met, each counted once (the first kMaxUnreadable of them)
};

/// The offline queue on an SQLite file: one thread that writes, a few that read, none of which knows Python.
///
/// Group commit: whatever has arrived while the last transaction was being synced to disk goes into the next one
/// together, and every response follows its fsync. A response without error therefore means: on disk.
///
/// Thread safety: every method may be called from any thread. Work on one engine is done in the order of `write` calls.
/// Ownership: the engine owns its threads and connections. `close` or the destructor finishes what was accepted, then
/// closes them; the destructor waits for that.
/// Failure: when a job fails half-way the transaction is rolled back and its jobs are retried one by one; those that
/// fail again get the error. A commit that the disk failed is not retried, since it may have happened: all its jobs get
/// the error. The connection is then reopened, so the engine works again once the disk does.
/// Differences from v1.2: one connection instead of one for each call, and one fsync for many calls.
class QueueEngine {
 public:
  /// Starts no thread and opens no file: the first job does.
  explicit QueueEngine(EngineOptions options);
  QueueEngine(const QueueEngine&) = delete;
  QueueEngine& operator=(const QueueEngine&) = delete;
  ~QueueEngine();

  /// Has the writer do `work` in its next transaction. `block_when_full`: see Job.
  std::shared_ptr<Job> write(Work work, std::shared_ptr<CompletionSink> sink, std::uint64_t ticket,
                             bool block_when_full = false);
  /// Has a reader do `work`, beside the writer, on a snapshot of what is committed.
  std::shared_ptr<Job> read(Work work, std::shared_ptr<CompletionSink> sink, std::uint64_t ticket);
  /// VACUUM: gives the space of deleted rows back to the file system. Runs between transactions.
  std::shared_ptr<Job> compact(std::shared_ptr<CompletionSink> sink, std::uint64_t ticket);

  /// An event loop brackets a batch of calls with these. An open transaction waits for the batch to end, up to
  /// EngineOptions::gather.
  void begin_turn();
  void end_turn();

  /// Accepts nothing more, finishes what was accepted, closes the files, then completes `ticket`; also when it was
  /// called before.
  void close(std::shared_ptr<CompletionSink> sink, std::uint64_t ticket);
  /// The same, blocking.
  void finish();

  /// Waits until no file is open and keeps any from being opened until `resume`: what fork needs. A child would inherit
  /// SQLite's idea of the locks that it holds, without the locks.
  void pause();
  void resume();

  /// Message ids of unreadable rows that were met for the first time since the last call.
  [[nodiscard]] std::vector<std::string> take_unreadable();
  static constexpr std::size_t kMaxUnreadable = 10'000;

  [[nodiscard]] EngineCounters counters() const;
  [[nodiscard]] queue::Counters queue_counters() const;
  [[nodiscard]] const EngineOptions& options() const noexcept;

 private:
  class Core;
  std::unique_ptr<Core> core_;
};

}  // namespace peercore::storage
