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
  const std::string text = to_text(now);
  const Lease lease{request.owner, to_text(now + request.lease)};
  const auto first_scheduled = store_.first_scheduled();
  if (!first_scheduled) {
    return first_scheduled.error();
  }
  const std::optional<std::string>& scheduled_at = first_scheduled.value();
  if (scheduled_at && *scheduled_at <= text) {
    PEERCORE_RETURN_IF_ERROR(promote(now));
  }
  Claim claim;
  for (const auto& [recipient, at_once] : request.named) {
    PEERCORE_RETURN_IF_ERROR(claim_recipient(recipient, at_once, request, lease, now, claim));
  }
  if (request.named.empty()) {
    PEERCORE_RETURN_IF_ERROR(claim_next(request, lease, now, claim));
  }
  // A repeat suspect keeps a mark, in case another message crashes the worker before this one is sent.
  if (!claim.repeat_suspects.empty()) {
    PEERCORE_RETURN_IF_ERROR(renew(request.owner, claim.repeat_suspects, request.lease, now, Lease::kSuspect));
  }
  auto next_due = store_.next_due(text);
  if (!next_due) {
    return next_due.error();
  }
  claim.next_due = std::move(next_due).value();
  if (scheduled_at && (!claim.next_due || *scheduled_at < *claim.next_due)) {
    claim.next_due = scheduled_at;
  }
  return claim;
}

Result<void> Queue::claim_next(const ClaimRequest& request, const Lease& lease, Instant now, Claim& claim) {
  std::optional<std::string> recipient;
  if (!request.after.empty()) {
    recipient = request.after.substr(1);
  } else if (auto pulled = store_.pull_retries(to_text(now + kBeyondRetries), to_text(now)); !pulled) {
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
    const auto got = claim_recipient(*recipient, false, request, lease, now, claim);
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
                                    const Lease& lease, Instant now, Claim& claim) {
  const std::string text = to_text(now);
  const auto state = store_.recipient_state(recipient, text);
  if (!state) {
    return state.error();
  }
  if ((state.value().offline && !at_once) || (state.value().leased && request.in_order)) {
    return false;
  }
  const bool has_lease_rows = state.value().has_lease_rows;  // without any, no message's lease has to be looked up
  Selection selected = selection(recipient, request.per_recipient, text, /*with_leased=*/!has_lease_rows);
  selected.with_unreadable = true;
  selected.is_claim = true;
  const auto due_by = request.due_by.find(recipient);
  const std::string due_at = due_by != request.due_by.end() ? to_text(std::min(due_by->second, now)) : text;
  if (!request.in_order && !at_once) {
    selected.due_at = due_at;
  }
  auto messages = store_.pending(selected);
  if (!messages) {
    return messages.error();
  }
  bool served = false;
  const std::size_t suspects = claim.suspects.size();
  for (Message& message : messages.value()) {
    if (!message.readable) {
      const MessageState broken{message.row, message.status, message.recipient_id, 0, {}, message.payload.size()};
      PEERCORE_RETURN_IF_ERROR(fail(broken, message.message_id, kUnreadable, now));
      claim.unreadable.push_back(message.message_id);
      continue;
    }
    if (!at_once && !is_due(message, text)) {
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
  std::vector<std::string> unleased;
  for (const auto& [message_id, owner] : deliveries) {
    const auto had_lease = mark_delivered(message_id, now, owner);
    if (!had_lease) {
      return had_lease.error();
    }
    if (!had_lease.value()) {
      unleased.push_back(message_id);
    }
  }
  return unleased;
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
