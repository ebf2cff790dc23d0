#pragma once

#include <cstdint>
#include <deque>
#include <functional>
#include <vector>

#include "peercore/storage/commit_gate.hpp"
#include "peercore/storage/job.hpp"
#include "peercore/storage/queue_connection.hpp"

namespace peercore::storage {

/// Runs many jobs in one transaction, with one fsync.
///
/// If the transaction cannot be completed it is rolled back and its jobs are retried one by one, so that only the
/// faulty ones fail. If the disk fails the commit, all jobs get that error: the commit may have happened. Not
/// thread-safe: the writer's thread runs it.
class GroupCommit {
 public:
  GroupCommit(QueueConnection& connection, CommitGate& gate) : connection_(connection), gate_(gate) {}

  /// The outcome of a batch. No response has been delivered yet.
  struct Outcome {
    std::vector<Completion> completions;
    std::deque<JobPtr> parked;        ///< blocking jobs that found the queue full, in order of arrival
    std::vector<JobPtr> compactions;  ///< to be done outside a transaction
    std::uint64_t first_parked = 0;   ///< those of the parked that had not waited before
    std::uint64_t withdrawn = 0;
    bool committed = false;
  };

  /// Does the work of `batch` and of whatever `more(batch, done)` adds to it while the transaction is open.
  [[nodiscard]] Outcome run(std::deque<JobPtr> batch,
                            const std::function<bool(std::deque<JobPtr>& batch, std::size_t done)>& more);

 private:
  [[nodiscard]] bool perform_all(std::deque<JobPtr> batch, Outcome& outcome, bool behind_waiters);
  void run_alone(Outcome& outcome);
  [[nodiscard]] Result<Response> run_one(Job& job);
  [[nodiscard]] Result<void> commit();
  [[nodiscard]] static bool park(const JobPtr& job, const Result<Response>& response, Outcome& outcome);

  QueueConnection& connection_;
  CommitGate& gate_;
};

}  // namespace peercore::storage
