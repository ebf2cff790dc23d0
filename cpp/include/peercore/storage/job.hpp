#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <variant>
#include <vector>

#include "peercore/base/result.hpp"
#include "peercore/queue/queue.hpp"

namespace peercore::storage {

/// The result of a job, before it is converted for the caller.
using Response =
    std::variant<std::monostate, bool, std::int64_t, std::string, queue::Failure, queue::Stats, queue::Claim,
                 queue::SliceResult, std::optional<queue::Message>, std::vector<queue::Message>,
                 std::vector<std::int64_t>, std::vector<std::string>, std::vector<queue::Record>,
                 std::vector<queue::Attempt>, queue::Counts, queue::CountedSlice, std::pair<std::int64_t, std::int64_t>,
                 std::pair<std::vector<queue::Message>, bool>>;

/// An operation on the queue. Runs on one of the engine's threads, inside a transaction. It runs again if another job
/// forces a rollback, so it must not consume what it captured.
using Work = std::function<Result<Response>(queue::Queue&)>;

/// Receives responses. Called from the engine's threads: `complete` for each job, then one `flush`.
class CompletionSink {
 public:
  CompletionSink() = default;
  CompletionSink(const CompletionSink&) = delete;
  CompletionSink& operator=(const CompletionSink&) = delete;
  virtual ~CompletionSink() = default;

  virtual void complete(std::uint64_t ticket, Result<Response> response) = 0;
  virtual void flush() = 0;
};

/// Work that was given to an engine.
class Job {
 public:
  Job(Work work, std::shared_ptr<CompletionSink> sink, std::uint64_t ticket, bool block_when_full)
      : work_(std::move(work)), sink_(std::move(sink)), ticket_(ticket), block_when_full_(block_when_full) {}

  /// True when the work has not begun: it never will, and there is no response. False: it is done or in its last
  /// attempt, and gets a response.
  bool withdraw() noexcept;

  // -- for the engine
  /// Begins the work, unless it was withdrawn.
  [[nodiscard]] bool try_start() noexcept;
  /// Returns it to the wait queue, to be run again. False if `withdraw` was called meanwhile.
  [[nodiscard]] bool put_back() noexcept;
  /// True the first time it is asked.
  [[nodiscard]] bool first_wait() noexcept { return !std::exchange(has_waited_, true); }
  [[nodiscard]] const Work& work() const noexcept { return work_; }
  [[nodiscard]] bool block_when_full() const noexcept { return block_when_full_; }
  void respond(Result<Response> response) { sink_->complete(ticket_, std::move(response)); }
  [[nodiscard]] CompletionSink& sink() const noexcept { return *sink_; }

 private:
  enum class State : std::uint8_t {
    waiting,    ///< Queued. `try_start` leads to `started`, and `withdraw` to `withdrawn`.
    started,    ///< Running or done. `put_back` leads to `waiting`, and `withdraw` to `unwanted`.
    unwanted,   ///< Withdrawn too late. It gets a response, but cannot be put back.
    withdrawn,  ///< It never runs, and gets no response.
  };

  Work work_;  ///< empty: compaction
  std::shared_ptr<CompletionSink> sink_;
  std::uint64_t ticket_;
  bool block_when_full_;  ///< waits for room instead of failing with Errc::queue_full
  bool has_waited_ = false;
  std::atomic<State> state_{State::waiting};
};

using JobPtr = std::shared_ptr<Job>;

/// A job and its response.
struct Completion {
  JobPtr job;
  Result<Response> response;
};

/// Gives every response to its sink, then flushes each sink once.
void deliver_responses(std::vector<Completion> completions);

}  // namespace peercore::storage
