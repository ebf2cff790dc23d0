#pragma once

#include <array>
#include <atomic>
#include <chrono>
#include <cstdint>
#include <deque>
#include <memory>
#include <string>
#include <thread>
#include <unordered_set>
#include <vector>

#include "peercore/base/mutex.hpp"
#include "peercore/storage/commit_gate.hpp"
#include "peercore/storage/engine_options.hpp"
#include "peercore/storage/group_commit.hpp"
#include "peercore/storage/queue_connection.hpp"

namespace peercore::storage {

/// Counters of transactions and jobs. Those of messages are in queue::Counters.
struct EngineCounters {
  std::uint64_t commits = 0;
  std::uint64_t largest_batch = 0;
  std::uint64_t busy_waits = 0;
  std::uint64_t blocked = 0;  ///< jobs that had to wait because the queue was full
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
  ~QueueEngine() { finish(); }

  /// Has the writer do `work` in its next transaction. `block_when_full`: see Job.
  JobPtr write(Work work, std::shared_ptr<CompletionSink> sink, std::uint64_t ticket, bool block_when_full = false);
  /// Has a reader do `work`, beside the writer, on a snapshot of what is committed.
  JobPtr read(Work work, std::shared_ptr<CompletionSink> sink, std::uint64_t ticket);
  /// VACUUM: gives the space of deleted rows back to the file system. Runs between transactions.
  JobPtr compact(std::shared_ptr<CompletionSink> sink, std::uint64_t ticket);

  /// A burst is the calls that an event loop makes in one iteration. An open transaction waits for all bursts to end,
  /// up to EngineOptions::gather, so that their jobs share one fsync.
  void begin_burst();
  void end_burst();

  /// Accepts nothing more, finishes what was accepted, closes the files, then completes `ticket`; also when it was
  /// called before.
  void close(std::shared_ptr<CompletionSink> sink, std::uint64_t ticket);
  /// Closes the engine as `close` does, ends any pause, and blocks until the threads have exited.
  void finish();

  /// Waits until no file is open and keeps any from being opened until `resume`: what fork needs. A child would inherit
  /// SQLite's idea of the locks that it holds, without the locks.
  void pause();
  void resume();

  /// Message ids of unreadable rows that were met for the first time since the last call.
  [[nodiscard]] std::vector<std::string> take_unreadable();
  static constexpr std::size_t kMaxUnreadable = 10'000;
  /// How much `Counters::displaced` has grown since the last call.
  [[nodiscard]] std::uint64_t take_displaced();

  [[nodiscard]] EngineCounters counters() const;
  [[nodiscard]] queue::Counters queue_counters() const;
  [[nodiscard]] const EngineOptions& options() const noexcept { return options_; }

 private:
  /// The state only moves down this table. `finish` goes straight to `closed` if no thread was ever started.
  /// A pause is not a state, because it can overlap each of them: it only keeps threads from beginning their next job.
  enum class State : std::uint8_t {
    open,             ///< Accepts jobs and starts threads on demand, until `close` or `finish`.
    draining_writes,  ///< Rejects jobs. The writer runs those that it has, and fails those that find the queue full.
    draining_reads,   ///< The readers run their remaining jobs and exit. The writer joins them and closes its file.
    closed,           ///< No file is open, and `close` responds at once.
  };

  void start_writer() PEERCORE_REQUIRES(mutex_);
  void start_reader() PEERCORE_REQUIRES(mutex_);

  void write_loop();
  bool next_batch(std::deque<JobPtr>& batch);
  void yield_file_lock() PEERCORE_REQUIRES(mutex_);
  void mark_thread_idle(bool was_open, const QueueConnection& connection);
  void close_if_paused(QueueConnection& connection) PEERCORE_REQUIRES(mutex_);
  bool extend_batch(std::deque<JobPtr>& batch, std::size_t done, std::chrono::steady_clock::time_point until);
  void spin_during_burst();
  void spin_after_commit();
  void pop_writes(std::deque<JobPtr>& batch, std::size_t max_jobs) PEERCORE_REQUIRES(mutex_);
  void run_batch(std::deque<JobPtr> batch);
  void compact_all(std::vector<JobPtr> jobs);
  void add_index_if_wanted();
  void record_outcome(const GroupCommit::Outcome& outcome);
  void shut_down();

  void record_unreadable(QueueConnection& connection);
  void read_loop();
  Result<Response> read_one(QueueConnection& connection, Job& job);

  const EngineOptions options_;
  CommitGate gate_;

  mutable Mutex mutex_;  ///< No other lock is acquired under it, not even the gate's.
  Condition wake_writer_;
  Condition wake_readers_;
  Condition wake_pausers_;
  std::deque<JobPtr> writes_ PEERCORE_GUARDED_BY(mutex_);
  std::deque<JobPtr> reads_ PEERCORE_GUARDED_BY(mutex_);
  std::size_t busy_threads_ PEERCORE_GUARDED_BY(mutex_) = 0;  ///< threads that are in a transaction
  std::size_t open_connections_ PEERCORE_GUARDED_BY(mutex_) = 0;
  std::size_t idle_readers_ PEERCORE_GUARDED_BY(mutex_) = 0;
  std::size_t pauses_ PEERCORE_GUARDED_BY(mutex_) = 0;  ///< several threads may fork at once
  State state_ PEERCORE_GUARDED_BY(mutex_) = State::open;
  bool writer_awaits_jobs_ PEERCORE_GUARDED_BY(mutex_) = false;
  /// When the last transaction ended, until the next job comes.
  std::optional<std::chrono::steady_clock::time_point> idle_since_ PEERCORE_GUARDED_BY(mutex_);
  bool is_spin_useful_ PEERCORE_GUARDED_BY(mutex_) = true;  ///< the last such wait was shorter than a spin
  std::vector<JobPtr> close_jobs_ PEERCORE_GUARDED_BY(mutex_);
  EngineCounters counters_ PEERCORE_GUARDED_BY(mutex_);
  queue::Counters queue_counters_ PEERCORE_GUARDED_BY(mutex_);
  std::unordered_set<std::int64_t> unreadable_rows_ PEERCORE_GUARDED_BY(mutex_);
  std::vector<std::string> unreadable_ids_ PEERCORE_GUARDED_BY(mutex_);
  std::uint64_t reported_displaced_ PEERCORE_GUARDED_BY(mutex_) = 0;
  std::thread writer_thread_ PEERCORE_GUARDED_BY(mutex_);
  std::vector<std::thread> reader_threads_ PEERCORE_GUARDED_BY(mutex_);
  /// For each LazyIndex, whether a reader asks the writer to create it.
  std::array<std::atomic<bool>, kLazyIndices.size()> index_wanted_{};
  // These two change only under the lock. They are atomic so that the writer can spin on them without it.
  std::atomic<std::size_t> open_bursts_{0};
  std::atomic<bool> writes_empty_{true};

  // Only the writer's thread uses these.
  QueueConnection writer_;
  GroupCommit commit_{writer_, gate_};
  std::deque<JobPtr> parked_;  ///< blocking jobs that found the queue full; each batch retries them first
};

}  // namespace peercore::storage
