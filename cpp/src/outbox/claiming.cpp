// The part of the schedule that decides what to claim, and takes in the results.
#include <algorithm>
#include <utility>

#include "peercore/base/assert.hpp"
#include "peercore/outbox/schedule.hpp"

namespace peercore::outbox {

// ---- changes in the store

void Schedule::rescan() noexcept {
  const bool is_scanning = !cursor_.empty() || (plan_ && plan_->named.empty());
  scans_left_ = is_scanning ? 2 : 1;
}

void Schedule::poll() noexcept { scans_left_ = std::max(1, scans_left_); }

void Schedule::changed(RecipientId recipient, OnlineMark online_mark) {
  if (!holds_.is_held(recipient)) {  // else it is claimed for when its hold ends
    OnlineMark& known = changed_.insert(recipient);
    known = std::max(known, online_mark);
  }
}

void Schedule::came_online(RecipientId recipient) {
  holds_.lift(recipient);
  changed(recipient, ++online_mark_);
}

// ---- planning

bool Schedule::is_idle() const noexcept {
  return recipients_.empty() && scans_left_ == 0 && changed_.empty() && !plan_ && holds_.parked().empty();
}

std::optional<Seconds> Schedule::time_to_claim(Seconds now) {
  const bool is_due = next_due_ && *next_due_ <= now;
  if (is_due) {
    rescan();
  }
  for (const RecipientId recipient : holds_.resume(now)) {
    changed(recipient);
  }
  if (next_plan(1)) {
    return Seconds{};
  }
  const Seconds wake_at = std::min(is_due ? kNever : next_due_.value_or(kNever), holds_.next_resume());
  return wake_at != kNever ? std::optional(wake_at - now) : std::nullopt;
}

// The claim that is needed, and fits the free slots and leases.
std::optional<ClaimPlan> Schedule::next_plan(Count max_named) const {
  const bool has_named = !changed_.empty() || !holds_.parked().empty();
  if (!has_named && scans_left_ == 0) {
    return std::nullopt;
  }
  const Count free_leases = config_.concurrency * config_.per_recipient - leases_.size();
  const bool is_named_next = has_named && !(last_was_named_ && scans_left_ > 0);
  // The store ends these sends' leases before it makes the claim, so the two can share a commit. A scan waits instead:
  // it would divide fewer free leases, and after its smaller batch the slots would no longer come free together.
  const auto acknowledging = [this] {
    Count count = 0;
    for (const auto& each : recipients_) {
      count += each.second.acknowledging;
    }
    return count;
  };
  const Count free_slots = config_.in_order ? config_.concurrency - recipients_.size() + std::ssize(skipped_)
                           : ready_.empty() ? config_.concurrency - in_flight_ + (is_named_next ? acknowledging() : 0)
                                            : 0;
  Count room = std::min(free_slots, free_leases);
  if (room <= 0) {
    return std::nullopt;
  }
  if (config_.in_order) {
    room = prefetch_.recipients(room, std::min(free_leases, free_bytes() / std::max<Count>(1, mean_bytes_)));
  }
  const auto shared_by = [&](Count recipients, ClaimPlan plan) {
    plan.recipients = room;
    plan.per_recipient = std::min(config_.per_recipient, free_leases / recipients);
    plan.bytes_per_recipient = bytes_for_each(recipients);
    return plan;
  };
  if (is_named_next) {
    auto named = claimable(std::min(room, max_named));
    if (const Count count = named.size(); count > 0) {
      return shared_by(count, {.named = std::move(named)});
    }
  }
  if (scans_left_ > 0) {
    return shared_by(room, {.after = cursor_});
  }
  return std::nullopt;
}

// With the minimum, small messages are still claimed in batches while others' large ones have taken all the bytes.
// A recipient gets half of its share, because the last message that the store takes may be as large again.
Count Schedule::bytes_for_each(Count recipients) const noexcept {
  const Count minimum = kLeasedBytes / 4 / config_.concurrency;
  return std::max({Count{1}, minimum, free_bytes() / recipients / 2});
}

// The parked recipients for which there are slots, and then the changed ones.
LinkedMap<RecipientId, OnlineMark> Schedule::claimable(Count max_count) const {
  LinkedMap<RecipientId, OnlineMark> named;
  const Count max_parked = holds_.parked().empty() ? 0 : std::min(max_count, free_stalled_slots());
  for (auto each = holds_.parked().begin(); each != holds_.parked().end() && named.size() < max_parked; ++each) {
    if (is_claimable(each->first, 0)) {
      named.insert(each->first);
    }
  }
  for (auto each = changed_.begin(); each != changed_.end() && named.size() < max_count; ++each) {
    if (is_claimable(each->first, each->second)) {
      named.insert(each->first) = each->second;
    }
  }
  return named;
}

// The store runs its writes in order, so the leases that are being acknowledged are gone when it comes to the claim.
bool Schedule::is_claimable(RecipientId recipient, OnlineMark online_mark) const {
  const Recipient* const known = recipients_.find(recipient);
  if (known == nullptr) {
    return true;
  }
  if (config_.in_order) {  // the store skips a recipient that has any lease, also one of this outbox
    return known->acknowledging == known->leases() && !known->was_claimed_ahead && !known->had_suspect;
  }
  const Count max_sends = free_bytes() > 0 ? config_.per_recipient : 1;
  return online_mark == 0 && known->waiting.empty() && known->in_flight - known->acknowledging < max_sends;
}

const ClaimPlan* Schedule::begin_claim() {
  PEERCORE_ASSERT(!plan_);
  plan_ = next_plan(kMaxNamed);
  if (!plan_) {
    return nullptr;
  }
  claimed_ahead_.clear();
  done_during_claim_.clear();
  recalls_during_claim_.clear();
  if (plan_->named.empty()) {
    begin_scan(*plan_);
  } else {
    begin_named_claim(*plan_);
  }
  return &*plan_;
}

void Schedule::begin_named_claim(ClaimPlan& plan) {
  for (const auto& [recipient, online_mark] : plan.named) {
    changed_.erase(recipient);
    holds_.lift(recipient);  // it may be parked
    if (const std::optional<Seconds> due_by = rounds_.due_by(recipient)) {
      plan.due_by.emplace_back(recipient, *due_by);
    }
    if (is_blocked(recipient)) {
      recipients_.at(recipient).was_claimed_ahead = true;
      claimed_ahead_.push_back(recipient);
    }
  }
}

void Schedule::begin_scan(ClaimPlan& plan) {
  const bool is_first_part = plan.after.empty();
  if (is_first_part) {
    next_due_.reset();
  }
  plan.excluded = holds_.held();
  for (const auto& [recipient, state] : recipients_) {
    if (config_.in_order) {
      // The store skips the recipients with leases, but the scan may promote delayed messages for them.
      if (is_first_part) {
        changed(recipient);
      }
    } else if (!state.waiting.empty() || free_bytes() <= 0) {
      // Scans would pile all leases onto a stalled recipient. So they skip it, and it gets a claim of its own later.
      plan.excluded.push_back(recipient);
      changed(recipient);
    }
  }
}

// ---- results

ClaimPlan Schedule::end_claim() {
  ClaimPlan plan = std::move(plan_).value();  // NOLINT(bugprone-unchecked-optional-access): the callers' precondition
  plan_.reset();
  return plan;
}

void Schedule::claim_failed() {
  const ClaimPlan plan = end_claim();
  for (const auto& [recipient, online_mark] : plan.named) {
    changed(recipient, online_mark);
  }
}

Schedule::Claimed Schedule::claimed(const Claim& claim, Seconds now) {
  const ClaimPlan plan = end_claim();
  Claimed result;
  LinkedMap<RecipientId, Found> found;
  Count bytes = 0;
  for (Lease* const lease : claim.leases) {
    Found& counts = found.insert(lease->recipient);
    ++counts.returned;
    counts.bytes += lease->bytes;
    bytes += lease->bytes;
    counts.ends_with_retry = lease->is_retry;
    if (add(*lease, claim.until, now, result.reclaimed)) {
      ++counts.added;
      result.added.push_back(lease);
    }
  }
  if (!claim.leases.empty()) {
    mean_bytes_ = bytes / std::ssize(claim.leases);
  }
  Count served = 0;
  for (const auto& [recipient, counts] : found) {
    if (counts.added == 0) {
      continue;
    }
    ++served;
    const OnlineMark* const named = plan.named.find(recipient);
    const OnlineMark online_mark = recipients_.at(recipient).online_mark = named != nullptr ? *named : 0;
    const bool is_full = counts.added >= plan.per_recipient || counts.bytes >= plan.bytes_per_recipient;
    if (is_full || claim.has_corrupt) {  // corrupt messages took up room in the batch
      changed(recipient, online_mark);
    }
    update(recipient);
  }
  for (const RecipientId recipient : claimed_ahead_) {
    // If its acknowledgement has failed or was deferred, the store has skipped it without looking at its messages.
    if (const Found* const counts = found.find(recipient); counts == nullptr || counts->added < counts->returned) {
      changed(recipient, plan.named.at(recipient));
    }
  }
  if (!config_.in_order) {
    note_rounds(plan, found, now);
  }
  note_suspects(claim.suspects);
  for (const Recall& recall : recalls_during_claim_) {
    mark_recalled(recall);
  }
  if (claim.next_due) {
    next_due_ = std::min(*claim.next_due, next_due_.value_or(kNever));
  }
  last_was_named_ = !plan.named.empty();
  if (plan.named.empty()) {
    cursor_ = claim.cursor;
    scans_left_ -= cursor_.empty() && scans_left_ > 0 ? 1 : 0;
  }
  if (claim.has_corrupt) {
    rescan();
  }
  prefetch_.claimed(std::ssize(result.added), served, /*has_backlog=*/!changed_.empty() || !cursor_.empty());
  return result;
}

// Returns false if we already hold the message, or have just finished it.
bool Schedule::add(Lease& lease, Seconds until, Seconds now, Leases& reclaimed) {
  const auto done = done_during_claim_.find(lease.message_id);
  if (done != done_during_claim_.end() && done->second == lease.generation) {
    return false;
  }
  Lease*& latest = latest_[lease.message_id];
  if (latest != nullptr && latest->is_active() && !latest->recalled && latest->generation == lease.generation) {
    // Our lease expired, and we claimed the message again. Update the lease, so that the message is sent once.
    latest->until = until;
    reclaimed.push_back(latest);
    return false;
  }
  latest = &lease;
  lease.phase = Phase::waiting;
  lease.until = until;
  // A store returns expired messages only if it is configured to deliver them, so ignore a past expiry.
  if (lease.generation.expires_at > now) {
    lease.expires = lease.generation.expires_at;
  }
  leases_.insert(&lease);
  leased_bytes_ += lease.bytes;
  recipients_.insert(lease.recipient).waiting.push_back(&lease);
  return true;
}

void Schedule::note_rounds(const ClaimPlan& plan, const LinkedMap<RecipientId, Found>& found, Seconds now) {
  const auto note = [&](RecipientId recipient, const Found& counts) {
    const bool is_full = counts.returned >= plan.per_recipient || counts.bytes >= plan.bytes_per_recipient;
    const Rounds::Found summary{
        .was_named = !plan.named.empty(), .is_full = is_full, .ends_with_retry = counts.ends_with_retry};
    if (rounds_.claimed(recipient, summary, now)) {
      changed(recipient);
    }
  };
  for (const auto& [recipient, counts] : found) {
    note(recipient, counts);
  }
  for (const auto& each : plan.named) {
    if (!found.contains(each.first)) {
      note(each.first, Found{});
    }
  }
}

// Decides which of a dead worker's messages are sent alone, to find out whether they crash the process.
//
// Without order, everything that the worker had claimed is suspect, and most crashes have another cause. Such suspects
// are first sent concurrently, and each lease is marked as its send starts. After a second crash, only the marked ones
// are sent alone.
void Schedule::note_suspects(const std::vector<Claim::Suspect>& suspects) {
  const bool isolate_all = config_.in_order || leases_.size() <= kFewLeases;
  for (const Claim::Suspect& suspect : suspects) {
    const auto found = latest_.find(suspect.message_id);
    if (found == latest_.end() || found->second->phase != Phase::waiting) {
      continue;
    }
    Lease& lease = *found->second;
    lease.give_up = suspect.give_up;
    lease.suspect = !suspect.give_up;
    lease.repeat_suspect = suspect.is_repeat;
    lease.alone = lease.suspect && (isolate_all || lease.repeat_suspect);
    recipients_.at(lease.recipient).had_suspect = true;
  }
}

}  // namespace peercore::outbox
