#pragma once

#include <atomic>
#include <chrono>
#include <cstdint>
#include <deque>
#include <string>
#include <thread>
#include <unordered_set>
#include <utility>
#include <vector>

#include "peercore/base/mutex.hpp"
#include "peercore/storage/commit_gate.hpp"
#include "peercore/storage/group_commit.hpp"
#include "peercore/storage/queue_connection.hpp"
#include "peercore/storage/queue_engine.hpp"

namespace peercore::storage {

/// The threads and what they share. Lock order: mutex_, then nothing; the gate's own lock is never taken under it.
class QueueEngine::Core {
 public:
  explicit Core(EngineOptions options)
      : options_(std::move(options)), writer_(options_, QueueConnection::Role::writer) {}

  void write(JobPtr job);
  void read(JobPtr job);
  void begin_turn();
  void end_turn();
  void close(JobPtr job);
  void finish();
  void pause();
  void resume();
  EngineCounters counters();
  queue::Counters queue_counters();
  std::vector<std::string> take_unreadable();
  const EngineOptions& options() const noexcept { return options_; }

 private:
  void start_writer() PEERCORE_REQUIRES(mutex_);
  void start_reader() PEERCORE_REQUIRES(mutex_);

  void write_loop();
  bool next_batch(std::deque<JobPtr>& batch);
  void leave_file_to_others() PEERCORE_REQUIRES(mutex_);
  void leave_work(bool was_open, const QueueConnection& connection);
  void close_for_pause(QueueConnection& connection) PEERCORE_REQUIRES(mutex_);
  bool more_for_batch(std::deque<JobPtr>& batch, std::size_t done, std::chrono::steady_clock::time_point until);
  void watch_turn();
  void linger();
  void take_arrivals(std::deque<JobPtr>& batch, std::size_t most) PEERCORE_REQUIRES(mutex_);
  void run_batch(std::deque<JobPtr> batch);
  void compact_all(std::vector<JobPtr> jobs);
  void add_index_if_wanted();
  void note_outcome(const GroupCommit::Outcome& outcome);
  void close_all();

  void note_unreadable(QueueConnection& connection);
  void read_loop();
  Result<Response> read_one(QueueConnection& connection, Job& job);

  const EngineOptions options_;
  CommitGate gate_;

  Mutex mutex_;
  Condition for_writer_;
  Condition for_readers_;
  Condition idle_;
  std::deque<JobPtr> inbox_ PEERCORE_GUARDED_BY(mutex_);
  std::deque<JobPtr> reads_ PEERCORE_GUARDED_BY(mutex_);
  std::size_t open_turns_ PEERCORE_GUARDED_BY(mutex_) = 0;
  std::size_t at_work_ PEERCORE_GUARDED_BY(mutex_) = 0;  ///< threads that are in a transaction
  std::size_t open_connections_ PEERCORE_GUARDED_BY(mutex_) = 0;
  std::size_t idle_readers_ PEERCORE_GUARDED_BY(mutex_) = 0;
  std::size_t pauses_ PEERCORE_GUARDED_BY(mutex_) = 0;  ///< several threads may fork at once
  bool closing_ PEERCORE_GUARDED_BY(mutex_) = false;
  bool readers_stop_ PEERCORE_GUARDED_BY(mutex_) = false;
  bool writer_waits_ PEERCORE_GUARDED_BY(mutex_) = false;
  bool closed_ PEERCORE_GUARDED_BY(mutex_) = false;
  std::vector<JobPtr> close_jobs_ PEERCORE_GUARDED_BY(mutex_);
  EngineCounters counters_ PEERCORE_GUARDED_BY(mutex_);
  queue::Counters queue_counters_ PEERCORE_GUARDED_BY(mutex_);
  std::unordered_set<std::int64_t> unreadable_rows_ PEERCORE_GUARDED_BY(mutex_);
  std::vector<std::string> unreadable_ids_ PEERCORE_GUARDED_BY(mutex_);
  std::thread writer_thread_ PEERCORE_GUARDED_BY(mutex_);
  std::vector<std::thread> reader_threads_ PEERCORE_GUARDED_BY(mutex_);
  std::atomic<bool> index_wanted_{false};
  std::atomic<bool> turn_is_open_{false};    ///< open_turns_ > 0, for reading without the lock
  std::atomic<bool> nothing_arrived_{true};  ///< inbox_ is empty

  // The writer thread's own.
  QueueConnection writer_;
  GroupCommit commit_{writer_, gate_};
  std::deque<JobPtr> parked_;
};

}  // namespace peercore::storage
