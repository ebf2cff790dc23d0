// The part of the queue's rules that makes dead letters of expired messages.
#include "peercore/queue/expiry.hpp"

#include <algorithm>
#include <utility>

#include "peercore/queue/queue.hpp"

namespace peercore::queue {

// ---- the watch

void ExpiryWatch::add() {
  const MutexLock lock(mutex_);
  ++watchers_;
}

void ExpiryWatch::remove() {
  const MutexLock lock(mutex_);
  if (watchers_ > 0) {
    --watchers_;
  }
}

bool ExpiryWatch::is_active() const {
  const MutexLock lock(mutex_);
  return watchers_ > 0;
}

void ExpiryWatch::report(const std::vector<std::string>& message_ids) {
  const MutexLock lock(mutex_);
  reported_.insert(reported_.end(), message_ids.begin(), message_ids.end());
}

std::optional<std::string> ExpiryWatch::take() {
  const MutexLock lock(mutex_);
  if (reported_.empty()) {
    return std::nullopt;
  }
  std::string message_id = std::move(reported_.front());
  reported_.pop_front();
  return message_id;
}

// ---- the scan

bool Queue::is_expiry_watched() const { return config_.expiry_watch && config_.expiry_watch->is_active(); }

Result<bool> Queue::expire(std::size_t limit, Instant now) {
  if (!is_expiry_watched()) {
    return false;
  }
  // Rewinding for every slice could keep a scan from ever getting past the messages that it has to skip.
  if (!expiry_scan_.has_more) {
    PEERCORE_RETURN_IF_ERROR(rewind_expiry_scan());
  }
  ExpiryScan& scan = change_expiry_scan();
  const std::string text = to_text(now);
  const auto expired = store_.expired(scan.position, text, limit);
  if (!expired) {
    return expired.error();
  }
  for (const ExpiredMessage& message : expired.value().messages) {
    const auto lease = store_.lease(message.state.row);
    if (!lease) {
      return lease.error();
    }
    const bool may_be_in_flight = lease.value() && lease.value()->until > text;
    if (may_be_in_flight) {
      scan.earliest_skipped = std::min(scan.earliest_skipped.value_or(message.expires_at), message.expires_at);
    } else {
      PEERCORE_RETURN_IF_ERROR(fail(message.state, message.message_id, kExpired, now));
      unsettled_expired_.push_back(message.message_id);
    }
  }
  scan.has_more = expired.value().next.has_value();
  scan.position = expired.value().next.value_or(ExpiryPosition{text});
  return scan.has_more;
}

Result<bool> Queue::expire_all(Instant now) {
  const std::size_t before = unsettled_expired_.size();
  if (is_expiry_watched()) {
    PEERCORE_RETURN_IF_ERROR(rewind_expiry_scan());
  }
  while (true) {
    auto has_more = expire(kMaxExpired, now);
    if (!has_more) {
      return has_more;
    }
    if (!has_more.value()) {
      return unsettled_expired_.size() > before;
    }
  }
}

Result<std::string> Queue::deletable_before(const std::string& now) {
  if (!is_expiry_watched()) {
    return now;
  }
  PEERCORE_RETURN_IF_ERROR(rewind_expiry_scan());
  return std::min(now, expiry_scan_.position.expires_at);
}

// Afterwards, no pending message lies before the scan's position.
Result<void> Queue::rewind_expiry_scan() {
  ExpiryScan& scan = change_expiry_scan();
  const auto rewind_to = [&scan](const std::string& expires_at) {
    if (expires_at <= scan.position.expires_at) {
      scan.position = {expires_at};
    }
  };
  // A message can have expired before it was stored, as in an import.
  const auto added = store_.added_after(scan.last_row);
  if (!added) {
    return added.error();
  }
  scan.last_row = added.value().last_row;
  if (const auto& earliest = added.value().earliest_expiry) {
    rewind_to(*earliest);
  }
  if (const auto skipped = std::exchange(scan.earliest_skipped, std::nullopt)) {
    rewind_to(*skipped);
  }
  return {};
}

Queue::ExpiryScan& Queue::change_expiry_scan() {
  if (!committed_expiry_scan_) {
    committed_expiry_scan_ = expiry_scan_;
  }
  return expiry_scan_;
}

}  // namespace peercore::queue
