#include "peercore/storage/queue_engine.hpp"

#include <algorithm>
#include <iterator>
#include <thread>
#include <utility>

#include "peercore/base/assert.hpp"
#include "peercore/base/signals_blocked.hpp"

namespace peercore::storage {
namespace {

using std::chrono::steady_clock;

/// How often the writer retries parked jobs, since another process may have removed messages from the full queue.
constexpr std::chrono::milliseconds kBlockedRetryInterval{50};
/// How long the writer spins before it sleeps until the end of a burst.
constexpr std::chrono::microseconds kSpinDuringBurst{50};
/// How long the writer may spin after a transaction. A caller that enqueues one message after another has its next one
/// ready by then, and waking a thread would take half as long.
constexpr std::chrono::microseconds kSpinAfterCommit{100};
/// During a burst, the writer is woken for the first queued job and then once for this many.
constexpr std::size_t kWakeEvery = 32;

void respond_and_flush(Job& job, Result<Response> response) {
  job.respond(std::move(response));
  job.sink().flush();
}

}  // namespace

QueueEngine::QueueEngine(EngineOptions options)
    : options_(std::move(options)), writer_(options_, QueueConnection::Role::writer) {}

// ---- the callers' threads

void QueueEngine::start_writer() {
  PEERCORE_ASSERT(state_ == State::open);
  if (!writer_thread_.joinable()) {
    const SignalsBlocked blocked;
    writer_thread_ = std::thread([this] { write_loop(); });
  }
}

void QueueEngine::start_reader() {
  if (idle_readers_ < reads_.size() && reader_threads_.size() < options_.readers) {
    const SignalsBlocked blocked;
    reader_threads_.emplace_back([this] { read_loop(); });
  }
}

JobPtr QueueEngine::write(Work work, std::shared_ptr<CompletionSink> sink, std::uint64_t ticket, bool block_when_full) {
  auto job = std::make_shared<Job>(std::move(work), std::move(sink), ticket, block_when_full);
  {
    const MutexLock lock(mutex_);
    if (state_ == State::open) {
      start_writer();
      if (idle_since_) {
        is_spin_useful_ = steady_clock::now() - *std::exchange(idle_since_, std::nullopt) < kSpinAfterCommit;
      }
      writes_.push_back(job);
      writes_empty_ = false;
      if (writer_awaits_jobs_ && (writes_.size() == 1 || writes_.size() % kWakeEvery == 0)) {
        wake_writer_.notify_one();
      }
      return job;
    }
  }
  respond_and_flush(*job, Errc::store_closed);
  return job;
}

JobPtr QueueEngine::read(Work work, std::shared_ptr<CompletionSink> sink, std::uint64_t ticket) {
  auto job = std::make_shared<Job>(std::move(work), std::move(sink), ticket, false);
  {
    const MutexLock lock(mutex_);
    if (state_ == State::open) {
      reads_.push_back(job);
      start_reader();
      wake_readers_.notify_one();
      return job;
    }
  }
  respond_and_flush(*job, Errc::store_closed);
  return job;
}

JobPtr QueueEngine::compact(std::shared_ptr<CompletionSink> sink, std::uint64_t ticket) {
  return write(Work(), std::move(sink), ticket);
}

void QueueEngine::begin_burst() {
  const MutexLock lock(mutex_);
  ++open_bursts_;
}

void QueueEngine::end_burst() {
  const MutexLock lock(mutex_);
  PEERCORE_ASSERT(open_bursts_ > 0);
  if (--open_bursts_ == 0 && writer_awaits_jobs_) {
    wake_writer_.notify_one();
  }
}

void QueueEngine::close(std::shared_ptr<CompletionSink> sink, std::uint64_t ticket) {
  auto job = std::make_shared<Job>(Work(), std::move(sink), ticket, false);
  {
    const MutexLock lock(mutex_);
    if (state_ == State::open) {
      start_writer();
      state_ = State::draining_writes;
      wake_writer_.notify_one();
    }
    if (state_ != State::closed) {
      close_jobs_.push_back(std::move(job));
      return;
    }
  }
  respond_and_flush(*job, Response{});
}

void QueueEngine::finish() {
  std::thread writer;
  {
    const MutexLock lock(mutex_);
    pauses_ = 0;
    if (state_ == State::open && !writer_thread_.joinable() && reader_threads_.empty()) {
      state_ = State::closed;
    } else if (state_ == State::open) {
      start_writer();
      state_ = State::draining_writes;
    }
    wake_writer_.notify_one();
    writer = std::move(writer_thread_);
  }
  if (writer.joinable()) {
    writer.join();
  }
}

void QueueEngine::pause() {
  const MutexLock lock(mutex_);
  ++pauses_;
  wake_writer_.notify_one();
  wake_readers_.notify_all();
  while (busy_threads_ > 0 || open_connections_ > 0) {
    wake_pausers_.wait(mutex_);
  }
}

// Each thread calls this before it sleeps. Its next job reopens the connection.
void QueueEngine::close_if_paused(QueueConnection& connection) {
  if (pauses_ > 0 && connection.is_open()) {
    connection.close();
    PEERCORE_ASSERT(open_connections_ > 0);
    --open_connections_;
    wake_pausers_.notify_all();
  }
}

void QueueEngine::mark_thread_idle(bool was_open, const QueueConnection& connection) {
  const MutexLock lock(mutex_);
  PEERCORE_ASSERT(busy_threads_ > 0 && (!was_open || open_connections_ > 0));
  open_connections_ += connection.is_open() ? 1U : 0U;
  open_connections_ -= was_open ? 1U : 0U;
  --busy_threads_;
  wake_pausers_.notify_all();
}

void QueueEngine::resume() {
  const MutexLock lock(mutex_);
  pauses_ -= pauses_ > 0 ? 1U : 0U;
  wake_writer_.notify_one();
  wake_readers_.notify_all();
}

EngineCounters QueueEngine::counters() const {
  const MutexLock lock(mutex_);
  EngineCounters counters = counters_;
  counters.busy_waits = writer_.busy_waits();
  counters.corrupt = unreadable_rows_.size();
  return counters;
}

std::vector<std::string> QueueEngine::take_unreadable() {
  const MutexLock lock(mutex_);
  return std::exchange(unreadable_ids_, {});
}

std::uint64_t QueueEngine::take_displaced() {
  const MutexLock lock(mutex_);
  return queue_counters_.displaced - std::exchange(reported_displaced_, queue_counters_.displaced);
}

void QueueEngine::record_unreadable(QueueConnection& connection) {
  for (auto& [row, message_id] : connection.take_unreadable()) {
    const MutexLock lock(mutex_);
    if (unreadable_rows_.size() < kMaxUnreadable && unreadable_rows_.insert(row).second) {
      unreadable_ids_.push_back(std::move(message_id));
    }
  }
}

queue::Counters QueueEngine::queue_counters() const {
  const MutexLock lock(mutex_);
  return queue_counters_;
}

// ---- the writer

// Lets writers in other processes lock the file (see LockFairness). Jobs that arrive meanwhile join the next batch.
void QueueEngine::yield_file_lock() {
  while (pauses_ == 0 && state_ == State::open && steady_clock::now() < writer_.free_until()) {
    wake_writer_.wait_until(mutex_, writer_.free_until());
  }
}

// Waits for jobs, and marks the writer as busy. Returns false when the engine is closing and no new job is left.
bool QueueEngine::next_batch(std::deque<JobPtr>& batch) {
  const MutexLock lock(mutex_);
  yield_file_lock();
  const auto retry_at = steady_clock::now() + kBlockedRetryInterval;
  while (pauses_ > 0 || (writes_.empty() && state_ == State::open)) {
    close_if_paused(writer_);
    writer_awaits_jobs_ = true;
    if (parked_.empty() || pauses_ > 0) {
      wake_writer_.wait(mutex_);
    } else {
      wake_writer_.wait_until(mutex_, retry_at);
      if (pauses_ == 0 && steady_clock::now() >= retry_at) {
        break;
      }
    }
  }
  writer_awaits_jobs_ = false;
  ++busy_threads_;
  if (writes_.empty() && state_ == State::draining_writes) {
    return false;
  }
  batch = std::exchange(parked_, {});
  pop_writes(batch, options_.max_batch);
  return true;
}

void QueueEngine::pop_writes(std::deque<JobPtr>& batch, std::size_t max_jobs) {
  PEERCORE_ASSERT(state_ <= State::draining_writes && writes_empty_ == writes_.empty());
  const auto end = writes_.begin() + static_cast<std::ptrdiff_t>(std::min(max_jobs, writes_.size()));
  batch.insert(batch.end(), std::make_move_iterator(writes_.begin()), std::make_move_iterator(end));
  writes_.erase(writes_.begin(), end);
  writes_empty_ = writes_.empty();
}

// Adds newly queued jobs to the open transaction, and waits for them during a burst. Returns false if it should commit.
bool QueueEngine::extend_batch(std::deque<JobPtr>& batch, std::size_t done, steady_clock::time_point until) {
  if (done >= options_.max_batch) {
    return false;
  }
  spin_during_burst();
  const MutexLock lock(mutex_);
  while (writes_.empty() && open_bursts_ > 0 && state_ == State::open && steady_clock::now() < until) {
    writer_awaits_jobs_ = true;
    wake_writer_.wait_until(mutex_, until);
  }
  writer_awaits_jobs_ = false;
  pop_writes(batch, options_.max_batch - done);
  return !batch.empty();
}

// A burst with a single job ends within microseconds, which is sooner than a thread can sleep and be woken.
void QueueEngine::spin_during_burst() {
  const auto until = steady_clock::now() + kSpinDuringBurst;
  while (open_bursts_ > 0 && writes_empty_ && steady_clock::now() < until) {
    std::this_thread::yield();
  }
}

// Spins only if that would have paid the last time. A worker's next write usually has to wait for a response.
void QueueEngine::spin_after_commit() {
  const auto now = steady_clock::now();
  {
    const MutexLock lock(mutex_);
    idle_since_ = writes_.empty() ? std::optional(now) : std::nullopt;
    if (!is_spin_useful_) {
      return;
    }
  }
  const auto until = now + kSpinAfterCommit;
  while (writes_empty_ && steady_clock::now() < until) {
    std::this_thread::yield();
  }
}

void QueueEngine::write_loop() {
  std::deque<JobPtr> batch;
  while (next_batch(batch)) {
    const bool was_open = writer_.is_open();
    run_batch(std::exchange(batch, {}));
    add_index_if_wanted();
    mark_thread_idle(was_open, writer_);
    spin_after_commit();
  }
  shut_down();
}

void QueueEngine::run_batch(std::deque<JobPtr> batch) {
  const auto until = steady_clock::now() + options_.gather;
  GroupCommit::Outcome outcome = commit_.run(
      std::move(batch), [&](std::deque<JobPtr>& more, std::size_t done) { return extend_batch(more, done, until); });
  PEERCORE_ASSERT(parked_.empty());  // they were part of the batch
  parked_ = std::move(outcome.parked);
  record_outcome(outcome);
  record_unreadable(writer_);
  deliver_responses(std::move(outcome.completions));
  compact_all(std::move(outcome.compactions));
}

void QueueEngine::compact_all(std::vector<JobPtr> jobs) {
  std::vector<Completion> completions;
  for (JobPtr& job : jobs) {
    gate_.enter_commit();
    auto done = writer_.compact();
    gate_.leave_commit();
    completions.push_back({std::move(job), done ? Result<Response>(std::monostate{}) : done.error()});
  }
  deliver_responses(std::move(completions));
}

void QueueEngine::add_index_if_wanted() {
  for (const LazyIndex index : kLazyIndices) {
    const bool reader_wants_it = index_wanted_.at(static_cast<std::size_t>(index)).exchange(false);
    const bool is_wanted = reader_wants_it || writer_.wants_index(index);
    if (is_wanted && !options_.read_only && writer_.may_add_index(index, steady_clock::now())) {
      gate_.enter_commit();
      // A missing index only slows queries down, and the next one asks for it again.
      static_cast<void>(writer_.add_index(index));
      gate_.leave_commit();
    }
  }
}

void QueueEngine::record_outcome(const GroupCommit::Outcome& outcome) {
  const MutexLock lock(mutex_);
  if (outcome.committed && !outcome.completions.empty()) {
    ++counters_.commits;
    counters_.largest_batch = std::max<std::uint64_t>(counters_.largest_batch, outcome.completions.size());
  }
  counters_.withdrawn += outcome.withdrawn;
  counters_.blocked += outcome.first_parked;
  queue_counters_ = writer_.counters();
}

void QueueEngine::shut_down() {
  std::vector<Completion> completions;
  for (JobPtr& job : std::exchange(parked_, {})) {
    if (job->try_start()) {
      completions.push_back({std::move(job), Errc::queue_full});
    }
  }
  deliver_responses(std::move(completions));
  std::vector<std::thread> readers;
  {
    const MutexLock lock(mutex_);
    PEERCORE_ASSERT(state_ == State::draining_writes && writes_.empty());
    state_ = State::draining_reads;
    wake_readers_.notify_all();
    readers = std::move(reader_threads_);
  }
  for (std::thread& reader : readers) {
    reader.join();
  }
  const bool was_open = writer_.is_open();
  writer_.close();
  mark_thread_idle(was_open, writer_);
  std::vector<JobPtr> waiting;
  {
    const MutexLock lock(mutex_);
    PEERCORE_ASSERT(busy_threads_ == 0 && idle_readers_ == 0 && open_connections_ == 0);
    state_ = State::closed;
    waiting = std::exchange(close_jobs_, {});
  }
  for (const JobPtr& job : waiting) {
    respond_and_flush(*job, Response{});
  }
}

// ---- readers

void QueueEngine::read_loop() {
  QueueConnection connection(options_, QueueConnection::Role::reader);
  while (true) {
    JobPtr job;
    {
      const MutexLock lock(mutex_);
      ++idle_readers_;
      // A draining reader ignores a pause. The pause waits for the writer, which waits for the readers to exit.
      while (state_ != State::draining_reads && (pauses_ > 0 || reads_.empty())) {
        close_if_paused(connection);
        wake_readers_.wait(mutex_);
      }
      --idle_readers_;
      if (reads_.empty()) {
        open_connections_ -= connection.is_open() ? 1U : 0U;
        connection.close();
        return;
      }
      job = std::move(reads_.front());
      reads_.pop_front();
      ++busy_threads_;
    }
    const bool was_open = connection.is_open();
    if (job->try_start()) {
      Result<Response> response = read_one(connection, *job);
      record_unreadable(connection);
      respond_and_flush(*job, std::move(response));
    }
    for (const LazyIndex index : kLazyIndices) {
      if (connection.wants_index(index)) {
        index_wanted_.at(static_cast<std::size_t>(index)) = true;
      }
    }
    mark_thread_idle(was_open, connection);
  }
}

Result<Response> QueueEngine::read_one(QueueConnection& connection, Job& job) {
  gate_.enter_reader();
  Result<Response> response = Errc::store_failed;
  if (auto begun = connection.begin(); !begun) {
    response = begun.error();
  } else {
    bool dirty = false;
    response = connection.perform(job.work(), dirty);
    connection.roll_back(response ? Error{Errc::store_busy, {}} : response.error());
  }
  gate_.leave_reader();
  return response;
}

}  // namespace peercore::storage
