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

/// How often a writer with work that waits for room checks whether another process has made some.
constexpr std::chrono::milliseconds kRoomPoll{50};
/// How long the writer stays awake for the end of a turn.
constexpr std::chrono::microseconds kWatchTurn{50};
/// How long the writer stays awake after a transaction: a caller that enqueues one message after the other has its next
/// one ready by then, and waking a thread takes half as long.
constexpr std::chrono::microseconds kLinger{100};
/// Arrivals after which an open transaction's thread is woken although the loop's turn is not over.
constexpr std::size_t kWakeEvery = 32;

void respond_and_flush(Job& job, Result<Response> response) {
  job.respond(std::move(response));
  job.sink().flush();
}

}  // namespace

QueueEngine::QueueEngine(EngineOptions options)
    : options_(std::move(options)), writer_(options_, QueueConnection::Role::writer) {}

// ---- what callers do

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
      inbox_.push_back(job);
      nothing_arrived_ = false;
      if (writer_waits_ && (inbox_.size() == 1 || inbox_.size() % kWakeEvery == 0)) {
        for_writer_.notify_one();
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
      for_readers_.notify_one();
      return job;
    }
  }
  respond_and_flush(*job, Errc::store_closed);
  return job;
}

JobPtr QueueEngine::compact(std::shared_ptr<CompletionSink> sink, std::uint64_t ticket) {
  return write(Work(), std::move(sink), ticket);
}

void QueueEngine::begin_turn() {
  const MutexLock lock(mutex_);
  ++open_turns_;
}

void QueueEngine::end_turn() {
  const MutexLock lock(mutex_);
  PEERCORE_ASSERT(open_turns_ > 0);
  if (--open_turns_ == 0 && writer_waits_) {
    for_writer_.notify_one();
  }
}

void QueueEngine::close(std::shared_ptr<CompletionSink> sink, std::uint64_t ticket) {
  auto job = std::make_shared<Job>(Work(), std::move(sink), ticket, false);
  {
    const MutexLock lock(mutex_);
    if (state_ == State::open) {
      start_writer();
      state_ = State::draining_writes;
      for_writer_.notify_one();
    }
    if (state_ != State::closed) {
      close_jobs_.push_back(std::move(job));
      return;
    }
  }
  respond_and_flush(*job, Response{});
}

// What `close` does, and then waits.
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
    for_writer_.notify_one();
    writer = std::move(writer_thread_);
  }
  if (writer.joinable()) {
    writer.join();
  }
}

void QueueEngine::pause() {
  const MutexLock lock(mutex_);
  ++pauses_;
  for_writer_.notify_one();
  for_readers_.notify_all();
  while (at_work_ > 0 || open_connections_ > 0) {
    idle_.wait(mutex_);
  }
}

// A thread that is about to wait has nothing open while the engine is paused: it is opened again when it is needed.
void QueueEngine::close_for_pause(QueueConnection& connection) {
  if (pauses_ > 0 && connection.is_open()) {
    connection.close();
    PEERCORE_ASSERT(open_connections_ > 0);
    --open_connections_;
    idle_.notify_all();
  }
}

void QueueEngine::leave_work(bool was_open, const QueueConnection& connection) {
  const MutexLock lock(mutex_);
  PEERCORE_ASSERT(at_work_ > 0 && (!was_open || open_connections_ > 0));
  open_connections_ += connection.is_open() ? 1U : 0U;
  open_connections_ -= was_open ? 1U : 0U;
  --at_work_;
  idle_.notify_all();
}

void QueueEngine::resume() {
  const MutexLock lock(mutex_);
  pauses_ -= pauses_ > 0 ? 1U : 0U;
  for_writer_.notify_one();
  for_readers_.notify_all();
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

void QueueEngine::note_unreadable(QueueConnection& connection) {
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

// What arrives meanwhile goes into the next transaction together.
void QueueEngine::leave_file_to_others() {
  while (pauses_ == 0 && state_ == State::open && steady_clock::now() < writer_.free_until()) {
    for_writer_.wait_until(mutex_, writer_.free_until());
  }
}

bool QueueEngine::next_batch(std::deque<JobPtr>& batch) {
  const MutexLock lock(mutex_);
  leave_file_to_others();
  const auto look_again = steady_clock::now() + kRoomPoll;
  while (pauses_ > 0 || (inbox_.empty() && state_ == State::open)) {
    close_for_pause(writer_);
    writer_waits_ = true;
    if (parked_.empty() || pauses_ > 0) {
      for_writer_.wait(mutex_);
    } else {
      for_writer_.wait_until(mutex_, look_again);
      if (pauses_ == 0 && steady_clock::now() >= look_again) {
        break;
      }
    }
  }
  writer_waits_ = false;
  ++at_work_;
  if (inbox_.empty() && state_ == State::draining_writes) {
    return false;
  }
  batch = std::exchange(parked_, {});
  take_arrivals(batch, options_.max_batch);
  return true;
}

void QueueEngine::take_arrivals(std::deque<JobPtr>& batch, std::size_t most) {
  PEERCORE_ASSERT(state_ <= State::draining_writes && nothing_arrived_ == inbox_.empty());
  const auto end = inbox_.begin() + static_cast<std::ptrdiff_t>(std::min(most, inbox_.size()));
  batch.insert(batch.end(), std::make_move_iterator(inbox_.begin()), std::make_move_iterator(end));
  inbox_.erase(inbox_.begin(), end);
  nothing_arrived_ = inbox_.empty();
}

// What has arrived since, waiting for it while a loop is in the middle of its turn.
bool QueueEngine::more_for_batch(std::deque<JobPtr>& batch, std::size_t done, steady_clock::time_point until) {
  if (done >= options_.max_batch) {
    return false;
  }
  watch_turn();
  const MutexLock lock(mutex_);
  while (inbox_.empty() && open_turns_ > 0 && state_ == State::open && steady_clock::now() < until) {
    writer_waits_ = true;
    for_writer_.wait_until(mutex_, until);
  }
  writer_waits_ = false;
  take_arrivals(batch, options_.max_batch - done);
  return !batch.empty();
}

// A turn of a loop that handed over one message ends within microseconds: sooner than a thread falls asleep and is
// woken again.
void QueueEngine::watch_turn() {
  const auto until = steady_clock::now() + kWatchTurn;
  while (open_turns_ > 0 && nothing_arrived_ && steady_clock::now() < until) {
    std::this_thread::yield();
  }
}

void QueueEngine::linger() {
  const auto until = steady_clock::now() + kLinger;
  while (nothing_arrived_ && steady_clock::now() < until) {
    std::this_thread::yield();
  }
}

void QueueEngine::write_loop() {
  std::deque<JobPtr> batch;
  while (next_batch(batch)) {
    const bool was_open = writer_.is_open();
    run_batch(std::exchange(batch, {}));
    add_index_if_wanted();
    leave_work(was_open, writer_);
    linger();
  }
  close_all();
}

void QueueEngine::run_batch(std::deque<JobPtr> batch) {
  const auto until = steady_clock::now() + options_.gather;
  GroupCommit::Outcome outcome = commit_.run(
      std::move(batch), [&](std::deque<JobPtr>& more, std::size_t done) { return more_for_batch(more, done, until); });
  PEERCORE_ASSERT(parked_.empty());  // they were part of the batch
  parked_ = std::move(outcome.parked);
  note_outcome(outcome);
  note_unreadable(writer_);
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
  if ((index_wanted_.exchange(false) || writer_.wants_index()) && !options_.read_only) {
    gate_.enter_commit();
    // Without it lists are slower and nothing else: the next one asks again.
    static_cast<void>(writer_.add_index());
    gate_.leave_commit();
  }
}

void QueueEngine::note_outcome(const GroupCommit::Outcome& outcome) {
  const MutexLock lock(mutex_);
  if (outcome.committed && !outcome.completions.empty()) {
    ++counters_.commits;
    counters_.largest_batch = std::max<std::uint64_t>(counters_.largest_batch, outcome.completions.size());
  }
  counters_.withdrawn += outcome.withdrawn;
  counters_.blocked += outcome.first_parked;
  queue_counters_ = writer_.counters();
}

void QueueEngine::close_all() {
  std::vector<Completion> completions;
  for (JobPtr& job : std::exchange(parked_, {})) {
    if (job->take()) {
      completions.push_back({std::move(job), Errc::queue_full});
    }
  }
  deliver_responses(std::move(completions));
  std::vector<std::thread> readers;
  {
    const MutexLock lock(mutex_);
    PEERCORE_ASSERT(state_ == State::draining_writes && inbox_.empty());
    state_ = State::draining_reads;
    for_readers_.notify_all();
    readers = std::move(reader_threads_);
  }
  for (std::thread& reader : readers) {
    reader.join();
  }
  const bool was_open = writer_.is_open();
  writer_.close();
  leave_work(was_open, writer_);
  std::vector<JobPtr> waiting;
  {
    const MutexLock lock(mutex_);
    PEERCORE_ASSERT(at_work_ == 0 && idle_readers_ == 0 && open_connections_ == 0);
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
      // The thread that stops the readers waits for them, and a pause waits for that thread: so do not wait for the
      // pause here.
      while (state_ != State::draining_reads && (pauses_ > 0 || reads_.empty())) {
        close_for_pause(connection);
        for_readers_.wait(mutex_);
      }
      --idle_readers_;
      if (reads_.empty()) {
        open_connections_ -= connection.is_open() ? 1U : 0U;
        connection.close();
        return;
      }
      job = std::move(reads_.front());
      reads_.pop_front();
      ++at_work_;
    }
    const bool was_open = connection.is_open();
    if (job->take()) {
      Result<Response> response = read_one(connection, *job);
      note_unreadable(connection);
      respond_and_flush(*job, std::move(response));
    }
    if (connection.wants_index()) {
      index_wanted_ = true;
    }
    leave_work(was_open, connection);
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
