#include "peercore/storage/group_commit.hpp"

#include <utility>

namespace peercore::storage {
namespace {

/// Failures in a row after which the rest of an undone batch is not tried any more: the disk is broken or full.
constexpr int kGiveUpAfter = 2;

bool is_broken(const Result<Response>& response) noexcept {
  return !response && response.error().code >= Errc::store_closed && response.error().code <= Errc::store_failed &&
         response.error().code != Errc::store_constraint;
}

}  // namespace

GroupCommit::Outcome GroupCommit::run(std::deque<JobPtr> batch,
                                      const std::function<bool(std::deque<JobPtr>&, std::size_t)>& more) {
  Outcome outcome;
  if (auto begun = connection_.begin(); !begun) {
    for (JobPtr& job : batch) {
      if (job->try_start()) {
        outcome.completions.push_back({std::move(job), begun.error()});
      } else {
        ++outcome.withdrawn;
      }
    }
    return outcome;
  }
  bool intact = true;
  do {
    intact = perform_all(std::exchange(batch, {}), outcome, true);
  } while (intact && more(batch, outcome.completions.size()));
  if (intact && !outcome.parked.empty()) {  // the others may have made room
    intact = perform_all(std::exchange(outcome.parked, {}), outcome, false);
  }
  if (intact) {
    const auto committed = commit();
    outcome.committed = committed.ok();
    if (!committed && committed.error().code != Errc::store_full) {
      // Others have kept the file locked for the whole timeout: doing it one by one would wait as long for each. Or the
      // disk failed: then the commit may have happened all the same, and doing it again could do it twice.
      for (Completion& each : outcome.completions) {
        each.response = committed.error();
      }
      return outcome;
    }
    intact = committed.ok();
  }
  if (!intact) {
    run_alone(outcome);
  }
  return outcome;
}

// Returns false if a job failed half-way and the transaction was rolled back. The remaining jobs are then only listed,
// for `run_alone`. With `behind_waiters`, blocking jobs queue behind the parked ones instead of overtaking them.
bool GroupCommit::perform_all(std::deque<JobPtr> batch, Outcome& outcome, bool behind_waiters) {
  bool intact = true;
  for (JobPtr& job : batch) {
    if (behind_waiters && job->block_when_full() && !outcome.parked.empty()) {
      outcome.parked.push_back(std::move(job));
      continue;
    }
    if (!job->try_start()) {
      ++outcome.withdrawn;
      continue;
    }
    if (!job->work()) {
      outcome.compactions.push_back(std::move(job));
      continue;
    }
    if (!intact) {
      outcome.completions.push_back({std::move(job), Errc::store_failed});
      continue;
    }
    bool dirty = false;
    Result<Response> response = connection_.perform(job->work(), dirty);
    if (dirty) {
      connection_.roll_back(response.error());
      intact = false;
    } else if (park(job, response, outcome)) {
      continue;
    }
    outcome.completions.push_back({std::move(job), std::move(response)});
  }
  return intact;
}

void GroupCommit::run_alone(Outcome& outcome) {
  int failures = 0;
  std::vector<Completion> undone = std::exchange(outcome.completions, {});
  for (Completion& each : undone) {
    each.response = failures < kGiveUpAfter ? run_one(*each.job) : outcome.completions.back().response;
    failures = is_broken(each.response) ? failures + 1 : 0;
    if (!park(each.job, each.response, outcome)) {
      outcome.completions.push_back(std::move(each));
    }
  }
  outcome.committed = true;
}

Result<Response> GroupCommit::run_one(Job& job) {
  PEERCORE_RETURN_IF_ERROR(connection_.begin());
  bool dirty = false;
  Result<Response> response = connection_.perform(job.work(), dirty);
  if (!response) {
    connection_.roll_back(response.error());
    const Errc code = response.error().code;
    if (code == Errc::queue_too_small || (code == Errc::queue_full && !job.block_when_full())) {
      connection_.count_refusal();
    }
    return response;
  }
  auto committed = commit();
  return committed ? std::move(response) : committed.error();
}

Result<void> GroupCommit::commit() {
  const bool alone = connection_.excludes_readers();
  if (alone) {
    gate_.enter_commit();
  }
  auto committed = connection_.commit();
  if (alone) {
    gate_.leave_commit();
  }
  return committed;
}

bool GroupCommit::park(const JobPtr& job, const Result<Response>& response, Outcome& outcome) {
  if (response || !job->block_when_full() || response.error().code != Errc::queue_full || !job->put_back()) {
    return false;
  }
  outcome.first_parked += job->first_wait() ? 1U : 0U;
  outcome.parked.push_back(job);
  return true;
}

}  // namespace peercore::storage
