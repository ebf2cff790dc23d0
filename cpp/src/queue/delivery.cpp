// The part of the queue's rules that serves workers: claims and leases.
#include <algorithm>
#include <chrono>
#include <utility>

#include "peercore/queue/queue.hpp"

namespace peercore::queue {
namespace {

constexpr const char* kUnreadable = "unreadable row";

// A cursor is this mark and the last recipient that was looked at, which may be the empty text.
constexpr char kCursorMark = '>';

// No retry is that far off, with all jitter. One that seems to be was scheduled before the clock was set back: it would
// keep its message, and those behind it, until the clock is there again.
constexpr std::chrono::seconds kBeyondRetries = 2 * RetryPolicy::kMaxDelay;

bool is_due(const Message& message, const std::string& now) noexcept {
  return !message.next_retry_at || *message.next_retry_at <= now;
}

}  // namespace

Result<void> Queue::lease_all(const std::vector<Message>& messages, const Lease& lease) {
  for (const Message& message : messages) {
    PEERCORE_RETURN_IF_ERROR(store_.set_lease(message.row, message.recipient_id, lease));
  }
  return {};
}

Result<Claim> Queue::claim(const ClaimRequest& request, Instant now) {
  // Even for a queue that is empty: once it has filled the disk, only a worker can empty it.
  PEERCORE_RETURN_IF_ERROR(store_.need_leases());
  const ClaimTerms terms{now, to_text(now), {request.owner, to_text(now + request.lease)}};
  const auto first_scheduled = store_.first_scheduled();
  if (!first_scheduled) {
    return first_scheduled.error();
  }
  const std::optional<std::string>& scheduled_at = first_scheduled.value();
  if (scheduled_at && *scheduled_at <= terms.now_text) {
    PEERCORE_RETURN_IF_ERROR(promote(now));
  }
  Claim claim;
  for (const auto& [recipient, at_once] : request.named) {
    PEERCORE_RETURN_IF_ERROR(claim_recipient(recipient, at_once, request, terms, claim));
  }
  if (request.named.empty()) {
    PEERCORE_RETURN_IF_ERROR(claim_next(request, terms, claim));
  }
  // A repeat suspect keeps a mark, in case another message crashes the worker before this one is sent.
  if (!claim.repeat_suspects.empty()) {
    PEERCORE_RETURN_IF_ERROR(renew(request.owner, claim.repeat_suspects, request.lease, now, Lease::kSuspect));
  }
  auto next_due = store_.next_due(terms.now_text);
  if (!next_due) {
    return next_due.error();
  }
  claim.next_due = std::move(next_due).value();
  if (scheduled_at && (!claim.next_due || *scheduled_at < *claim.next_due)) {
    claim.next_due = scheduled_at;
  }
  return claim;
}

Result<void> Queue::claim_next(const ClaimRequest& request, const ClaimTerms& terms, Claim& claim) {
  std::optional<std::string> recipient;
  if (!request.after.empty()) {
    recipient = request.after.substr(1);
  } else if (auto pulled = store_.pull_retries(to_text(terms.now + kBeyondRetries), terms.now_text); !pulled) {
    return pulled;
  }
  std::size_t served = 0;
  for (std::size_t looked_at = 0; served < request.recipients && looked_at < kMaxLookedAt; ++looked_at) {
    auto next = store_.next_recipient(recipient);
    if (!next) {
      return next.error();
    }
    recipient = std::move(next).value();
    if (!recipient) {
      break;
    }
    if (request.excluded.contains(*recipient)) {
      continue;
    }
    const auto got = claim_recipient(*recipient, false, request, terms, claim);
    if (!got) {
      return got.error();
    }
    served += got.value() ? 1U : 0U;
  }
  if (recipient) {
    claim.cursor = kCursorMark + *recipient;
  }
  return {};
}

Result<bool> Queue::claim_recipient(const std::string& recipient, bool at_once, const ClaimRequest& request,
                                    const ClaimTerms& terms, Claim& claim) {
  const auto& [now, now_text, lease] = terms;
  const auto state = store_.recipient_state(recipient, now_text);
  if (!state) {
    return state.error();
  }
  if ((state.value().offline && !at_once) || (state.value().leased && request.in_order)) {
    return false;
  }
  const bool has_lease_rows = state.value().has_lease_rows;  // without any, no message's lease has to be looked up
  Selection selected = selection(recipient, request.per_recipient, now_text, /*with_leased=*/!has_lease_rows);
  selected.with_unreadable = true;
  selected.is_claim = true;
  selected.byte_limit = request.bytes_per_recipient;
  std::string due_at;
  if (!request.in_order && !at_once) {
    const auto due_by = request.due_by.find(recipient);
    due_at = due_by != request.due_by.end() ? to_text(std::min(due_by->second, now)) : now_text;
    selected.due_at = due_at;
  } else if (!at_once) {
    selected.blocked_after = now_text;
  }
  auto messages = store_.pending(selected);
  if (!messages) {
    return messages.error();
  }
  bool served = false;
  const std::size_t suspects = claim.suspects.size();
  for (Message& message : messages.value()) {
    if (!message.readable) {
      PEERCORE_RETURN_IF_ERROR(fail(to_state(message), message.message_id, kUnreadable, now));
      claim.unreadable.push_back(message.message_id);
      continue;
    }
    if (!at_once && !is_due(message, now_text)) {
      break;
    }
    // In order, those behind a suspect are recorded one by one, so a fatal one comes first next time.
    if (has_lease_rows && (!request.in_order || claim.suspects.size() == suspects)) {
      PEERCORE_RETURN_IF_ERROR(note_suspect(message, now, claim));
    }
    PEERCORE_RETURN_IF_ERROR(store_.set_lease(message.row, recipient, lease));
    claim.messages.push_back(std::move(message));
    served = true;
  }
  return served;
}

// A lease that is still there has run out. Any of the messages that its worker held may have killed it, so that counts
// against a message only if it was sent alone. The wait for the lease's end stands for the back-off.
Result<void> Queue::note_suspect(Message& message, Instant now, Claim& claim) {
  const auto expired = store_.lease(message.row);
  if (!expired || !expired.value()) {
    return expired ? Result<void>() : expired.error();
  }
  bool& give_up = claim.suspects.emplace_back(message.message_id, false).second;
  if (!expired.value()->mark().empty()) {
    claim.repeat_suspects.push_back(message.message_id);
  }
  if (!expired.value()->is_alone()) {
    return {};
  }
  const auto attempts = store_.attempts(message.message_id);
  if (!attempts) {
    return attempts.error();
  }
  const auto deaths = 1 + std::count_if(attempts.value().begin(), attempts.value().end(),
                                        [](const Attempt& attempt) { return attempt.error == kWorkerDied; });
  give_up = deaths >= kMaxWorkerDeaths || !config_.retry.next_attempt(message.retry_count, message.max_retries, now, 0);
  if (give_up) {
    return {};
  }
  message.next_retry_at = to_text(now);
  PEERCORE_RETURN_IF_ERROR(store_.set_retry(message.row, ++message.retry_count, *message.next_retry_at));
  ++unsettled_.retried;
  return store_.add_attempt(message.message_id, to_text(now), kWorkerDied);
}

Result<std::vector<std::string>> Queue::renew(const std::string& owner, const std::vector<std::string>& ids,
                                              std::chrono::microseconds duration, Instant now, std::string_view mark) {
  const std::string until = to_text(now + duration);
  std::vector<std::string> held;
  for (const std::string& id : ids) {
    const auto state = held_by(owner, id);
    if (!state) {
      return state.error();
    }
    if (!state.value()) {
      continue;
    }
    const auto& [message, lease] = *state.value();
    const Lease renewed{mark.empty() ? lease.owner : owner + std::string(mark), until};
    PEERCORE_RETURN_IF_ERROR(store_.set_lease(message.row, message.recipient_id, renewed));
    held.push_back(id);
  }
  return held;
}

Result<std::vector<std::string>> Queue::complete(const std::vector<Delivery>& deliveries, Instant now) {
  const std::string text = to_text(now);
  std::vector<std::string> unleased;
  for (const Delivery& delivery : deliveries) {
    const auto completed = complete_one(delivery, text);
    if (!completed) {
      return completed.error();
    }
    if (!completed.value()) {
      unleased.push_back(delivery.message_id);
    }
  }
  return unleased;
}

Result<bool> Queue::complete_one(const Delivery& delivery, std::string_view now) {
  std::optional<MessageState> looked_up;
  if (!delivery.claimed) {
    auto found = store_.state(delivery.message_id, config_.quota.counts_bytes());
    if (!found || !found.value()) {
      return found ? Result<bool>(false) : found.error();
    }
    looked_up = std::move(found).value();
  }
  const MessageState& state = delivery.claimed ? *delivery.claimed : *looked_up;
  if (auto had_lease = store_.drop_lease_of(state.row, delivery.owner); !had_lease || !had_lease.value()) {
    return had_lease;
  }
  // A lease can outlive its message: a purge may leave it behind, and v1.2 knows nothing of leases.
  auto was_pending = store_.set_delivered_if_pending(state.row, delivery.message_id, now);
  if (was_pending && was_pending.value()) {
    usage_.removed(state.recipient_id, state.payload_bytes);
    ++unsettled_.delivered;
  }
  return was_pending;
}

Result<std::int64_t> Queue::release(const std::string& owner, const std::vector<std::string>& ids) {
  std::int64_t released = 0;
  for (const std::string& id : ids) {
    const auto state = held_by(owner, id);
    if (!state) {
      return state.error();
    }
    if (!state.value()) {
      continue;
    }
    PEERCORE_RETURN_IF_ERROR(store_.drop_lease(state.value()->message.row));
    ++released;
  }
  return released;
}

// A lease that ran out is still its owner's until another worker takes it.
Result<std::optional<Queue::HeldLease>> Queue::held_by(const std::string& owner, const std::string& message_id) {
  using Found = std::optional<HeldLease>;
  auto state = store_.state(message_id, false);
  if (!state || !state.value() || state.value()->status != Status::pending) {
    return state ? Result<Found>(std::nullopt) : state.error();
  }
  auto lease = store_.lease(state.value()->row);
  if (!lease || !lease.value() || !lease.value()->belongs_to(owner)) {
    return lease ? Result<Found>(std::nullopt) : lease.error();
  }
  return Found({*std::move(state).value(), *std::move(lease).value()});
}

}  // namespace peercore::queue
