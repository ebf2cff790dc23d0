// The part of the queue's rules that makes dead letters of expired messages.
#include "peercore/queue/expiry.hpp"

#include <algorithm>
#include <utility>

#include "peercore/queue/queue.hpp"

namespace peercore::queue {

// ---- the watch

void ExpiryWatch::add(const std::optional<std::string>& recipient) {
  const MutexLock lock(mutex_);
  ++watchers_[recipient];
}

void ExpiryWatch::remove(const std::optional<std::string>& recipient) {
  const MutexLock lock(mutex_);
  const auto found = watchers_.find(recipient);
  if (found != watchers_.end() && --found->second == 0) {
    watchers_.erase(found);
  }
}

bool ExpiryWatch::is_active() const {
  const MutexLock lock(mutex_);
  return !watchers_.empty();
}

bool ExpiryWatch::covers(const std::string& recipient) const {
  const MutexLock lock(mutex_);
  return watchers_.contains(std::nullopt) || watchers_.contains(recipient);
}

std::optional<std::vector<std::string>> ExpiryWatch::recipients() const {
  const MutexLock lock(mutex_);
  std::vector<std::string> names;
  for (const auto& [recipient, count] : watchers_) {
    if (!recipient) {
      return std::nullopt;
    }
    names.push_back(*recipient);
  }
  return names;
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
  for (const ExpiredMessage& message : expired.value()) {
    const auto lease = store_.lease(message.state.row);
    if (!lease) {
      return lease.error();
    }
    const bool may_be_in_flight = lease.value() && lease.value()->until > text;
    if (may_be_in_flight || !config_.expiry_watch->covers(message.state.recipient_id)) {
      std::string& earliest = scan.skipped.try_emplace(message.state.recipient_id, message.expires_at).first->second;
      earliest = std::min(earliest, message.expires_at);
    } else {
      PEERCORE_RETURN_IF_ERROR(fail(message.state, message.message_id, kExpired, now));
      unsettled_expired_.push_back(message.message_id);
    }
    scan.position = {message.expires_at, message.state.row};
  }
  scan.has_more = expired.value().size() == limit;
  if (!scan.has_more) {
    scan.position = {text};
  }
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

// Afterwards, no watched recipient has a pending message before the scan's position.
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
  std::erase_if(scan.skipped, [&](const auto& skipped) {
    const bool is_watched = config_.expiry_watch->covers(skipped.first);
    if (is_watched) {
      rewind_to(skipped.second);
    }
    return is_watched;
  });
  return {};
}

Queue::ExpiryScan& Queue::change_expiry_scan() {
  if (!committed_expiry_scan_) {
    committed_expiry_scan_ = expiry_scan_;
  }
  return expiry_scan_;
}

}  // namespace peercore::queue
