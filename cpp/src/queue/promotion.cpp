// The part of the queue's rules that promotes scheduled messages: it moves them into the queue once they are due.
#include <algorithm>
#include <utility>

#include "peercore/queue/queue.hpp"

namespace peercore::queue {

Result<bool> Queue::can_promote(Instant now) {
  const auto first = store_.first_scheduled();
  if (!first) {
    return first.error();
  }
  return first.value() && *first.value() <= to_text(now);
}

Result<void> Queue::promote(Instant now, std::optional<std::string_view> recipient) {
  const std::string text = to_text(now);
  std::size_t bytes = 0;
  for (std::size_t count = 0; count < kMaxPromoted && bytes < kMaxPromotedBytes; ++count) {
    auto message = store_.due_scheduled(recipient, text);
    if (!message) {
      return message.error();
    }
    if (!message.value()) {
      break;
    }
    bytes += message.value()->payload.size();
    PEERCORE_RETURN_IF_ERROR(promote_one(*std::move(message).value(), now));
  }
  return {};
}

Result<bool> Queue::promote_next(Instant now) {
  auto message = store_.due_scheduled(std::nullopt, to_text(now));
  if (!message) {
    return message.error();
  }
  if (!message.value()) {
    return false;
  }
  PEERCORE_RETURN_IF_ERROR(promote_one(*std::move(message).value(), now));
  return true;
}

// The message has counted towards the quota since it was enqueued, so it needs no room.
Result<void> Queue::promote_one(Message message, Instant now) {
  auto created_at = creation_time(message.recipient_id, now);
  if (!created_at) {
    return created_at.error();
  }
  message.created_at = std::move(created_at).value();
  // The time to live starts now, so that a message does not expire while no worker runs.
  const auto due_at = parse_instant(message.next_retry_at.value_or(""));
  const auto expires_at = parse_instant(message.expires_at.value_or(""));
  if (due_at && expires_at) {
    message.expires_at = to_text(now + (*expires_at - *due_at));
    expired_until_ = std::min(expired_until_, *message.expires_at);
  }
  const auto copied = store_.copy_scheduled(message);
  if (!copied) {
    return copied.error();
  }
  if (!copied.value()) {
    PEERCORE_RETURN_IF_ERROR(resolve_reused_id(message, now));
  }
  return store_.drop_scheduled(message.row);
}

Result<void> Queue::resolve_reused_id(Message message, Instant now) {
  auto is_duplicate = same_content({message.message_id, message.sender_id, message.recipient_id, message.message_type,
                                    message.payload, message.priority, message.max_retries, now});
  if (is_duplicate) {
    usage_.removed(message.recipient_id, message.payload.size());
    return {};
  }
  if (is_duplicate.error().code != Errc::message_id_conflict) {
    return is_duplicate;
  }
  while (true) {  // the new id may be taken too
    message.message_id += "~" + std::to_string(message.row);
    const auto copied = store_.copy_scheduled(message);
    if (!copied) {
      return copied.error();
    }
    if (const auto row = copied.value()) {
      const MessageState state{*row, Status::pending, message.recipient_id, 0, {}, message.payload.size()};
      ++unsettled_.displaced;
      return fail(state, message.message_id, is_duplicate.error().detail, now);
    }
  }
}

}  // namespace peercore::queue
