// The part of the schedule that follows each lease, from its turn until it is gone.
#include "peercore/outbox/schedule.hpp"

#include <algorithm>
#include <utility>

#include "peercore/base/assert.hpp"

namespace peercore::outbox {
namespace {

// For changes that would disturb an iteration.
template <class Value>
std::vector<RecipientId> copy_of_keys(const LinkedMap<RecipientId, Value>& map) {
  std::vector<RecipientId> keys;
  keys.reserve(static_cast<std::size_t>(map.size()));
  for (const auto& each : map) {
    keys.push_back(each.first);
  }
  return keys;
}

}  // namespace

Schedule::Schedule(const Config& config)
    : config_(config), isolation_(config.concurrency), prefetch_(config.per_recipient) {}

bool Schedule::knows(RecipientId recipient) const {
  return recipients_.contains(recipient) || changed_.contains(recipient) || holds_.is_held(recipient) ||
         holds_.is_stalled(recipient) || rounds_.contains(recipient);
}

Count Schedule::max_known() const noexcept {
  return recipients_.size() + changed_.size() + holds_.size() + rounds_.size();
}

// ---- withdrawing

template <class Predicate>
void Schedule::withdraw_if(RecipientId recipient, Leases& release, Predicate is_selected) {
  Recipient& state = recipients_.at(recipient);
  const std::size_t before = release.size();
  for (Lease* const lease : state.waiting) {
    if (is_selected(*lease)) {
      lease->phase = Phase::releasing;
      ++state.releasing;
      release.push_back(lease);
    }
  }
  if (release.size() > before) {
    std::erase_if(state.waiting, [](const Lease* lease) { return lease->phase == Phase::releasing; });
    update(recipient);
  }
}

void Schedule::withdraw_all(RecipientId recipient, Leases& release) {
  withdraw_if(recipient, release, [](const Lease& /*lease*/) { return true; });
}

Leases Schedule::recall(const Recall& recall) {
  if (plan_) {  // the store may have made this claim before the change
    recalls_during_claim_.push_back(recall);
  }
  if (recall.offline && recall.recipient) {  // an earlier `came_online` would override the offline mark in a claim
    for (auto* const marks : {&changed_, plan_ ? &plan_->named : nullptr}) {
      if (OnlineMark* const mark = marks != nullptr ? marks->find(*recall.recipient) : nullptr) {
        *mark = 0;
      }
    }
  }
  mark_recalled(recall);
  Leases release;
  for (const RecipientId recipient : copy_of_keys(recipients_)) {
    withdraw_recalled(recipient, release);
  }
  return release;
}

void Schedule::mark_recalled(const Recall& recall) {
  for (const auto& each : leases_) {
    each.first->recalled = each.first->recalled || recall.matches(*each.first);
  }
}

void Schedule::withdraw_recalled(RecipientId recipient, Leases& release) {
  bool is_behind_recalled = false;
  withdraw_if(recipient, release, [&](const Lease& lease) {
    // A recalled message may still be pending, and where order is kept the later ones must not overtake it.
    is_behind_recalled = lease.recalled || (is_behind_recalled && config_.in_order);
    return is_behind_recalled;
  });
}

Leases Schedule::drain() {
  Leases release;
  for (const RecipientId recipient : copy_of_keys(recipients_)) {
    withdraw_all(recipient, release);
  }
  return release;
}

Leases Schedule::withdraw_prefetched() {
  Leases release;
  for (const RecipientId recipient : copy_of_keys(ready_)) {
    const Recipient& state = recipients_.at(recipient);
    if (!state.had_suspect) {  // a release would erase the evidence of the crash
      changed(recipient, state.online_mark);
      withdraw_all(recipient, release);
    }
  }
  return release;
}

void Schedule::released(const Leases& leases) {
  for (Lease* const lease : leases) {
    PEERCORE_ASSERT(lease->phase == Phase::releasing);
    --recipients_.at(lease->recipient).releasing;
    if (lease->recalled) {
      changed(lease->recipient);
    }
    forget(*lease);
    update(lease->recipient);
  }
}

Schedule::Lost Schedule::renewed(const Leases& kept, const Leases& not_kept, Seconds until) {
  for (Lease* const lease : kept) {
    lease->until = std::max(lease->until, until);
  }
  Lost lost;
  for (Lease* const lease : not_kept) {
    if (lease->phase == Phase::sending) {
      lease->lost = true;
      ++lost.count;
      lost.cancel.push_back(lease);
    } else if (lease->phase == Phase::waiting) {
      ++lost.count;
      if (config_.in_order) {
        bool is_behind = false;
        withdraw_if(lease->recipient, lost.release,
                    [&](const Lease& each) { return std::exchange(is_behind, is_behind || &each == lease); });
      }
      std::erase(recipients_.at(lease->recipient).waiting, lease);
      forget(*lease);
      changed(lease->recipient);
      update(lease->recipient);
    }
  }
  return lost;
}

// ---- sending

Schedule::Started Schedule::start(Seconds now) {
  for (const RecipientId recipient : std::exchange(skipped_, {})) {
    if (recipients_.contains(recipient)) {
      update(recipient);
    }
  }
  Started started;
  Decision decision = Decision::send;
  const Count share = slots_for_each();
  while (!ready_.empty() && in_flight_ < config_.concurrency) {
    const RecipientId recipient = ready_.begin()->first;
    const Recipient& state = recipients_.at(recipient);
    const std::optional<Seconds> last_start = in_flight_ > 0 ? std::optional(last_start_) : std::nullopt;
    const bool has_slot = state.in_flight < share && leaves_room(state);
    decision = has_slot ? isolation_.decide(*state.waiting.front(), now, last_start) : Decision::skip;
    if (decision == Decision::halt) {
      break;
    }
    ready_.erase(recipient);
    if (decision == Decision::skip) {
      skipped_.push_back(recipient);
    } else if (!withdraw_if_barred(recipient, now, started)) {
      begin_send(recipient, now, started);
    }
  }
  started.is_waiting = decision == Decision::halt || !skipped_.empty();
  return started;
}

// Every further send at once to a recipient needs a connection, and a TLS handshake costs as much as ten webhooks. So
// the slots that are free for a moment are kept for the recipients that are about to be claimed.
Count Schedule::slots_for_each() const noexcept {
  const Count unclaimed = changed_.size() + (plan_ ? plan_->named.size() : 0);
  const Count contenders = std::max({Count{1}, ready_.size(), unclaimed});
  return (config_.concurrency + contenders - 1) / contenders;
}

// A slot comes back only when its send ends. If slow recipients had them all, a fast one would wait for that before
// each of its sends. So the more sends a recipient has, the more slots it must leave free. This is the dynamic
// threshold by which switches share their buffers (Choudhury and Hahne, 1998). A lone recipient may have all.
bool Schedule::leaves_room(const Recipient& state) const noexcept {
  constexpr Count kSendsPerFreeSlot = 4;
  const Count left_free = config_.concurrency - in_flight_ - 1;
  return recipients_.size() == 1 || state.in_flight <= kSendsPerFreeSlot * left_free;
}

bool Schedule::withdraw_if_barred(RecipientId recipient, Seconds now, Started& started) {
  const Lease& first = *recipients_.at(recipient).waiting.front();
  if (first.until <= now) {
    changed(recipient);
    withdraw_all(recipient, started.release);
  } else if (first.recalled) {
    withdraw_recalled(recipient, started.release);
  } else if (first.expires && *first.expires <= now) {
    ++started.expired;
    withdraw_if(recipient, started.release, [&](const Lease& lease) { return &lease == &first; });
  } else if (holds_.is_paused(recipient)) {
    withdraw_all(recipient, started.release);
  } else if (holds_.is_stalled(recipient) && free_stalled_slots() == 0) {
    holds_.park(recipient);
    changed_.erase(recipient);
    withdraw_all(recipient, started.release);
  } else {
    return false;
  }
  return true;
}

void Schedule::begin_send(RecipientId recipient, Seconds now, Started& started) {
  Recipient& state = recipients_.at(recipient);
  Lease& lease = *state.waiting.front();
  state.waiting.pop_front();
  ++state.in_flight;
  ++in_flight_;
  lease.phase = Phase::sending;
  lease.online_mark = online_mark_;
  lease.started_at = last_start_ = now;
  if (Lease* const earlier = lease.suspect ? isolation_.started(lease, now) : nullptr) {
    started.cleared.push_back(earlier);
  }
  started.send.push_back(&lease);
  update(recipient);
}

Count Schedule::free_stalled_slots() const {
  Count free = std::max<Count>(1, config_.concurrency / 2);
  for (const auto& [recipient, state] : recipients_) {
    free -= holds_.is_stalled(recipient) ? state.in_flight : 0;
  }
  return std::max<Count>(0, free);
}

void Schedule::sent(Lease& lease, Seconds took, bool is_delivered) {
  PEERCORE_ASSERT(lease.phase == Phase::sending);
  lease.phase = Phase::recording;
  if (!lease.suspect) {  // its time includes a write to the store
    prefetch_.sent(/*was_fast=*/took < config_.fast_send);
  }
  if (is_delivered && holds_.size() > 0) {
    const bool was_held = holds_.is_held(lease.recipient);
    holds_.note_delivery(lease.recipient);
    update_hold(lease.recipient, was_held);
  }
}

void Schedule::note_health(RecipientId recipient, const Health& health, Seconds now) {
  const bool was_held = holds_.is_held(recipient);
  holds_.note(recipient, health, now);
  update_hold(recipient, was_held);
}

void Schedule::update_hold(RecipientId recipient, bool was_held) {
  if (holds_.is_held(recipient)) {
    changed_.erase(recipient);
  } else if (was_held) {
    changed(recipient);
  }
}

void Schedule::end_optional_pauses() {
  for (const RecipientId recipient : holds_.end_optional_pauses()) {
    changed(recipient);
  }
}

bool Schedule::may_continue(const Lease& lease) const noexcept {
  return lease.outcome == Outcome::done && in_flight_ <= config_.concurrency && waiting() == 0;
}

void Schedule::continue_with(Lease& lease, std::string message_id) {
  PEERCORE_ASSERT(lease.phase == Phase::reporting);
  latest_.erase(lease.message_id);
  lease.message_id = std::move(message_id);
  latest_[lease.message_id] = &lease;
  lease.phase = Phase::sending;
  lease.outcome = Outcome::unsent;
}

// ---- recording

// With an overlap, the recipient's next claim still follows all records, so a crash repeats one batch at most. Nothing
// overlaps in a batch that a worker died with: if it kills again, its first unrecorded message must be the fatal one.
void Schedule::add_to_batch(Lease& lease, bool may_overlap) {
  PEERCORE_ASSERT(lease.phase == Phase::recording && !lease.batched);
  Recipient& state = recipients_.at(lease.recipient);
  const bool is_slot_wanted = !state.waiting.empty() || !ready_.empty();
  if (may_overlap && config_.in_order && is_slot_wanted && !state.had_suspect && !lease.lost) {
    lease.overlapped = true;
    --state.in_flight;
    --in_flight_;
    ++state.overlapped;
    ++overlapped_;
    update(lease.recipient);
  }
  lease.batched = true;
  batch_.push_back(&lease);
  is_batch_awaited_ = is_batch_awaited_ || !lease.overlapped || state.waiting.empty();
}

// Recipients with a backlog end their claims at about the same time. While sends are fast, the first one waits for the
// others, so that all share one commit. Otherwise they would drift apart, and each would soon have commits of its own.
bool Schedule::is_batch_urgent() const {
  const auto is_worth_waiting_for = [this](const auto& each) {
    const Lease& lease = *each.first;
    return lease.phase == Phase::sending && last_start_ - lease.started_at < config_.fast_send &&
           (!recipients_.at(lease.recipient).waiting.empty() || changed_.contains(lease.recipient));
  };
  return is_batch_awaited_ &&
         !(prefetch_.are_sends_fast() && std::any_of(leases_.begin(), leases_.end(), is_worth_waiting_for));
}

Leases Schedule::take_batch() {
  for (Lease* const lease : batch_) {
    lease->acknowledging = true;
    ++recipients_.at(lease->recipient).acknowledging;
  }
  is_batch_awaited_ = false;
  return std::exchange(batch_, {});
}

Leases Schedule::finished(Lease& lease, Outcome outcome) {
  PEERCORE_ASSERT(lease.phase > Phase::waiting && lease.phase < Phase::releasing);
  PEERCORE_ASSERT(lease.batched == lease.acknowledging);
  const RecipientId recipient = lease.recipient;
  Recipient& state = recipients_.at(recipient);
  --(lease.overlapped ? state.overlapped : state.in_flight);
  --(lease.overlapped ? overlapped_ : in_flight_);
  if (lease.acknowledging && --state.acknowledging == 0) {
    state.was_claimed_ahead = false;
  }
  isolation_.finished(lease);
  Leases release;
  if (outcome == Outcome::unsent) {
    lease.phase = Phase::releasing;
    ++state.releasing;
    release.push_back(&lease);
  } else {
    forget(lease);
  }
  if (outcome == Outcome::done) {
    drop_twin(lease);
  } else {
    const OnlineMark* const mark = changed_.find(recipient);
    if ((mark == nullptr || *mark <= lease.online_mark) && !holds_.is_held(recipient)) {
      changed_.insert(recipient) = 0;  // it has failed since it came online: its backoff applies again
    }
    if (config_.in_order) {
      withdraw_all(recipient, release);
    }
  }
  update(recipient);
  return release;
}

// A message that is done must not be sent again for having been claimed twice.
void Schedule::drop_twin(const Lease& done) {
  if (plan_) {
    done_during_claim_[done.message_id] = done.generation;
  }
  const auto found = latest_.find(done.message_id);
  Lease* const twin = found != latest_.end() ? found->second : nullptr;
  if (twin != nullptr && twin->phase == Phase::waiting && twin->recipient == done.recipient &&
      twin->generation == done.generation) {
    std::erase(recipients_.at(twin->recipient).waiting, twin);
    forget(*twin);
  }
}

void Schedule::forget(Lease& lease) {
  lease.phase = Phase::gone;
  if (leases_.erase(&lease)) {
    leased_bytes_ -= lease.bytes;
    gone_.push_back(&lease);
  }
  if (const auto found = latest_.find(lease.message_id); found != latest_.end() && found->second == &lease) {
    latest_.erase(found);
  }
}

void Schedule::update(RecipientId recipient) {
  const Recipient& state = recipients_.at(recipient);
  if (!state.waiting.empty() && state.in_flight < (config_.in_order ? 1 : config_.per_recipient)) {
    ready_.insert(recipient);
  } else {
    ready_.erase(recipient);
  }
  if (state.leases() == 0) {
    recipients_.erase(recipient);
  }
}

}  // namespace peercore::outbox
