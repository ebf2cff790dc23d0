#include "peercore/queue/queue.hpp"

#include <algorithm>
#include <utility>

#include "peercore/wire/json/value.hpp"

namespace peercore::queue {
namespace {

constexpr std::string_view kOnline = "online";
constexpr std::string_view kOffline = "offline";
constexpr std::size_t kMaxRemembered = 65'536;  // recipients in `created_until_`

bool is_final(Status status) noexcept { return status != Status::pending; }

// A point in time before another one, no earlier than the first that has a text form.
Instant before(Instant now, std::chrono::microseconds age) noexcept {
  return now - kEarliest > age ? now - age : kEarliest;
}

// Compares instants, because a file can spell one time in several ways.
bool is_same_time(const std::optional<std::string>& first, const std::optional<std::string>& second) {
  return parse_instant(first.value_or("")) == parse_instant(second.value_or(""));
}

std::string oversize(const NewMessage& message) {
  return "payload of " + std::to_string(message.payload.size()) + " bytes is larger than ";
}

std::optional<std::size_t> position_of(const std::vector<std::string>& columns, std::string_view name) {
  const auto found = std::find(columns.begin(), columns.end(), name);
  return found != columns.end() ? std::optional(static_cast<std::size_t>(found - columns.begin())) : std::nullopt;
}

// When an imported record is due, if it is a scheduled message.
std::optional<Instant> scheduled_for(const std::vector<std::string>& columns, const Record& record) {
  const auto status = position_of(columns, "status");
  if (!status || record[*status].bytes != kScheduled) {
    return std::nullopt;
  }
  const auto due_at = position_of(columns, "next_retry_at");
  return due_at ? parse_instant(record[*due_at].bytes) : std::nullopt;
}

}  // namespace

Counters& Counters::operator+=(const Counters& other) noexcept {
  enqueued += other.enqueued;
  duplicates += other.duplicates;
  delivered += other.delivered;
  retried += other.retried;
  dead += other.dead;
  refused_full += other.refused_full;
  dropped_oldest += other.dropped_oldest;
  cleaned_expired += other.cleaned_expired;
  cleaned_delivered += other.cleaned_delivered;
  cleaned_failed += other.cleaned_failed;
  displaced += other.displaced;
  return *this;
}

// ---- enqueue

Result<void> Queue::enqueue(const NewMessage& message, Instant now, std::chrono::microseconds waited) {
  const Quota& quota = config_.quota;
  if (message.payload.size() > quota.max_payload_bytes) {
    return Error{Errc::payload_too_large,
                 oversize(message) + "the " + std::to_string(quota.max_payload_bytes) + " that the queue accepts"};
  }
  if (message.payload.size() > std::min(quota.max_bytes_per_recipient, quota.max_bytes)) {
    ++unsettled_.refused_full;
    return Error{Errc::queue_too_small, oversize(message) + "all that the queue may hold"};
  }
  const std::string expires_at = to_text(message.expires_at);
  const auto room = room_for(message);
  if (!room) {
    return room.error();
  }
  if (room.value() != Room::enough) {
    // What is there already needs no room: nothing is dropped for it.
    const auto existing = store_.find(message.message_id);
    if (!existing) {
      return existing.error();
    }
    if (existing.value()) {
      return same_content(message);
    }
    PEERCORE_RETURN_IF_ERROR(make_room(message, to_text(now + waited)));
  }
  const auto created_at = creation_time(message.recipient_id, now);
  if (!created_at) {
    return created_at.error();
  }
  const auto inserted = store_.insert(message, created_at.value(), expires_at);
  if (!inserted) {
    return inserted.error();
  }
  if (!inserted.value()) {
    return same_content(message);
  }
  if (message.due_at) {
    PEERCORE_RETURN_IF_ERROR(store_.schedule(message.message_id, to_text(*message.due_at)));
  }
  usage_.added(message.recipient_id, message.payload.size());
  if (expires_at < expired_until_) {  // the clock was set back
    expired_until_ = expires_at;
  }
  ++unsettled_.enqueued;
  return {};
}

// The file's order is by `created_at`. After the clock was set back, a message would overtake those that wait.
Result<std::string> Queue::creation_time(const std::string& recipient, Instant now) {
  std::string text = config_.precise_created_at ? to_text(now) : to_seconds_text(now);
  if (created_until_.size() >= kMaxRemembered) {
    created_until_.clear();
  }
  const auto known = created_until_.find(recipient);
  if (known != created_until_.end() && known->second <= text) {
    return known->second = text;
  }
  auto last = store_.last_created_at(recipient);
  if (!last) {
    return last;
  }
  if (const auto instant = parse_instant(last.value()); instant && *instant > now && last.value() > text) {
    text = std::move(last).value();
  }
  return created_until_[recipient] = text;
}

Result<void> Queue::same_content(const NewMessage& message) {
  const auto found = store_.find(message.message_id);
  if (!found) {
    return found.error();
  }
  const std::optional<Message>& there = found.value();
  if (there && there->sender_id == message.sender_id && there->recipient_id == message.recipient_id &&
      there->message_type == message.message_type && there->priority == message.priority &&
      there->max_retries == message.max_retries && wire::json::equal_json_text(there->payload, message.payload)) {
    ++unsettled_.duplicates;
    return {};
  }
  return Error{Errc::message_id_conflict, "message id " + message.message_id + " is taken by another message"};
}

Result<void> Queue::make_room(const NewMessage& message, const std::string& now) {
  const bool drops_oldest = config_.quota.on_full == OnFull::drop_oldest;
  if (drops_oldest) {
    PEERCORE_RETURN_IF_ERROR(drop_expired_before(now));
  }
  while (true) {
    const auto room = room_for(message);
    if (!room || room.value() == Room::enough) {
      return room ? Result<void>() : room.error();
    }
    const bool recipient_in_the_way = room.value() == Room::none_for_recipient;
    if (drops_oldest) {
      const auto dropped = store_.drop_oldest(recipient_in_the_way ? message.recipient_id : std::string(), now);
      if (!dropped) {
        return dropped.error();
      }
      if (dropped.value()) {
        usage_.removed(dropped.value()->recipient_id, dropped.value()->payload_bytes);
        ++unsettled_.dropped_oldest;
        orphans_ = orphans_ || store_.leaves_orphans();
        continue;
      }
    }
    unsettled_.refused_full += config_.quota.on_full == OnFull::block ? 0U : 1U;
    refused_at_ = now;
    return Error{Errc::queue_full,
                 recipient_in_the_way ? "queue is full for recipient " + message.recipient_id : "queue is full"};
  }
}

Result<bool> Queue::drop_expired() {
  const auto dropped = drop_expired_before(std::exchange(refused_at_, {}));
  if (dropped && dropped.value() && config_.quota.on_full != OnFull::block) {
    --unsettled_.refused_full;  // it will be retried
  }
  return dropped;
}

Result<bool> Queue::drop_expired_before(const std::string& now) {
  if (now <= expired_until_ || config_.return_expired) {
    return false;
  }
  auto has_dead_lettered = expire_all(parse_instant(now).value_or(kEarliest));
  if (!has_dead_lettered) {
    return has_dead_lettered;
  }
  const auto until = deletable_before(now);
  if (!until) {
    return until.error();
  }
  const auto expired = store_.drop_expired(expired_until_, until.value(), kMaxExpired);
  if (!expired) {
    return expired.error();
  }
  if (expired.value().size() < kMaxExpired) {
    expired_until_ = until.value();
  }
  if (expired.value().empty()) {
    return has_dead_lettered;
  }
  for (const MessageState& each : expired.value()) {
    usage_.removed(each.recipient_id, each.payload_bytes);
  }
  unsettled_.cleaned_expired += expired.value().size();
  orphans_ = orphans_ || store_.leaves_orphans();
  return true;
}

Result<Queue::Room> Queue::room_for(const NewMessage& message) {
  const Quota& quota = config_.quota;
  const bool bytes_count = quota.counts_bytes();
  if (!bytes_count && !quota.counts_rows()) {
    return Room::enough;
  }
  if (!usage_.row_bound()) {
    const auto bound = store_.row_bound();
    if (!bound) {
      return bound.error();
    }
    usage_.set_row_bound(bound.value());
  }
  const std::size_t bound = *usage_.row_bound();
  if (bound >= quota.max_rows_per_recipient || quota.max_bytes_per_recipient != Limits::kUnlimited) {
    auto known = usage_.of(message.recipient_id);
    if (!known) {
      const auto counted = store_.usage(message.recipient_id, bytes_count);
      if (!counted) {
        return counted.error();
      }
      known = counted.value();
      usage_.set(message.recipient_id, *known);
    }
    if (known->rows >= quota.max_rows_per_recipient ||
        message.payload.size() >
            quota.max_bytes_per_recipient - std::min(quota.max_bytes_per_recipient, known->bytes)) {
      return Room::none_for_recipient;
    }
  }
  if (bound < quota.max_rows && quota.max_bytes == Limits::kUnlimited) {
    return Room::enough;
  }
  if (!usage_.total()) {
    const auto counted = store_.total_usage(bytes_count);
    if (!counted) {
      return counted.error();
    }
    usage_.set_total(counted.value());
  }
  const Usage& total = *usage_.total();
  const bool fits =
      total.rows < quota.max_rows && message.payload.size() <= quota.max_bytes - std::min(quota.max_bytes, total.bytes);
  return fits ? Room::enough : Room::none;
}

// ---- outcomes

Result<std::optional<MessageState>> Queue::state_of(const std::string& message_id,
                                                    const std::optional<Generation>& generation, bool with_bytes) {
  if (generation) {
    const auto found = store_.find(message_id);
    if (!found) {
      return found.error();
    }
    const std::optional<Message>& stored = found.value();
    const auto& [created_at, expires_at] = *generation;
    if (!stored || !is_same_time(stored->created_at, created_at) || !is_same_time(stored->expires_at, expires_at)) {
      return std::optional<MessageState>();
    }
  }
  return store_.state(message_id, with_bytes);
}

Result<bool> Queue::mark_delivered(const std::string& message_id, Instant now,
                                   const std::optional<Generation>& generation) {
  const auto found = state_of(message_id, generation, config_.quota.counts_bytes());
  if (!found) {
    return found.error();
  }
  if (!found.value()) {
    return false;
  }
  const MessageState& state = *found.value();
  if (state.status == Status::delivered && !config_.reopen_final) {
    return true;
  }
  PEERCORE_RETURN_IF_ERROR(store_.drop_lease(state.row));
  PEERCORE_RETURN_IF_ERROR(store_.set_delivered(state.row, to_text(now)));
  if (state.status == Status::pending) {
    usage_.removed(state.recipient_id, state.payload_bytes);
  }
  ++unsettled_.delivered;
  return true;
}

Result<Failure> Queue::mark_failed(const std::string& message_id, const std::string& error, const std::string& owner,
                                   Instant now, double chance, bool give_up,
                                   const std::optional<Generation>& generation, bool is_refusal) {
  const auto found = state_of(message_id, generation, config_.quota.counts_bytes());
  if (!found) {
    return found.error();
  }
  if (!found.value()) {
    return Failure::unknown;
  }
  const MessageState& state = *found.value();
  if (is_final(state.status) && !config_.reopen_final) {
    return Failure::unchanged;
  }
  const auto allowed = may_report(state.row, owner, now);
  if (!allowed) {
    return allowed.error();
  }
  if (!allowed.value()) {
    return Failure::unchanged;
  }
  const auto next = config_.retry.next_attempt(state.retry_count, state.max_retries, now, chance);
  if (!next || give_up) {
    const auto failed = fail(state, message_id, error, now);
    return failed ? Result<Failure>(Failure::dead) : failed.error();
  }
  const auto last = last_error(state);
  if (!last) {
    return last.error();
  }
  // A message that was never postponed has no error until it is a dead letter, as in v1.2.
  if (!last.value().empty() && !is_refusal) {
    PEERCORE_RETURN_IF_ERROR(store_.set_error(state.row, error));
  }
  PEERCORE_RETURN_IF_ERROR(store_.set_retry(state.row, state.retry_count + 1, to_text(*next)));
  PEERCORE_RETURN_IF_ERROR(store_.add_attempt(message_id, to_text(now), error));
  PEERCORE_RETURN_IF_ERROR(store_.drop_lease(state.row));
  ++unsettled_.retried;
  return Failure::retry;
}

Result<bool> Queue::postpone(const std::string& message_id, const std::string& owner, std::chrono::microseconds delay,
                             Instant now, const std::optional<Generation>& generation, const std::string& error,
                             bool is_refusal) {
  const auto found = state_of(message_id, generation, false);
  if (!found) {
    return found.error();
  }
  if (!found.value() || is_final(found.value()->status)) {
    return false;
  }
  const MessageState& state = *found.value();
  if (auto allowed = may_report(state.row, owner, now); !allowed || !allowed.value()) {
    return allowed;
  }
  const auto last = last_error(state);
  if (!last) {
    return last.error();
  }
  if (!error.empty() && error != last.value() && (last.value().empty() || !is_refusal)) {
    PEERCORE_RETURN_IF_ERROR(store_.set_error(state.row, error));
  }
  PEERCORE_RETURN_IF_ERROR(store_.set_retry(state.row, state.retry_count, to_text(now + delay)));
  PEERCORE_RETURN_IF_ERROR(store_.drop_lease(state.row));
  return true;
}

Result<bool> Queue::may_report(std::int64_t row, const std::string& owner, Instant now) {
  if (owner.empty()) {
    return true;
  }
  const auto lease = store_.lease(row);
  if (!lease) {
    return lease.error();
  }
  // Without a lease this attempt was recorded before, by a call whose outcome its caller did not learn.
  return lease.value() && (lease.value()->belongs_to(owner) || lease.value()->until <= to_text(now));
}

Result<std::string> Queue::last_error(const MessageState& state) {
  return is_final(state.status) ? Result<std::string>(std::string()) : store_.stored_error(state.row);
}

Result<void> Queue::fail(const MessageState& state, const std::string& message_id, const std::string& error,
                         Instant now) {
  const auto last = last_error(state);
  if (!last) {
    return last.error();
  }
  const bool has_other_error = !last.value().empty() && last.value() != error;
  const std::string text = has_other_error ? error + kLastError + last.value() : error;
  PEERCORE_RETURN_IF_ERROR(store_.set_failed(state.row, text, to_text(now)));
  PEERCORE_RETURN_IF_ERROR(store_.add_attempt(message_id, to_text(now), error));
  if (state.status == Status::pending) {
    usage_.removed(state.recipient_id, state.payload_bytes);
  }
  ++unsettled_.dead;
  return store_.drop_lease(state.row);
}

// ---- lists

Selection Queue::selection(std::string_view recipient, std::size_t limit, std::string_view now,
                           bool with_leased) const noexcept {
  Selection selection;
  selection.recipient = recipient;
  selection.limit = limit;
  selection.not_leased_at = with_leased ? std::string_view() : now;
  selection.with_unreadable = config_.return_unreadable;
  if (!config_.return_expired) {
    selection.not_expired_at = now;
  }
  return selection;
}

Result<std::vector<Message>> Queue::pending(const std::string& recipient, std::size_t limit, Instant now) {
  const std::string text = to_text(now);
  return store_.pending(selection(recipient, limit, text));
}

Result<std::vector<std::int64_t>> Queue::pending_rows(const std::string& recipient, Instant now, bool with_leased) {
  const std::string text = to_text(now);
  return store_.pending_rows(selection(recipient, Limits::kUnlimited, text, with_leased));
}

Result<std::vector<Message>> Queue::fetch(const std::vector<std::int64_t>& rows, Instant now, bool with_leased) {
  const std::string text = to_text(now);
  return store_.fetch(rows, selection({}, rows.size(), text, with_leased));
}

Result<std::vector<Message>> Queue::due(std::size_t limit, bool include_offline, Instant now) {
  const std::string text = to_text(now);
  Selection selected = selection({}, limit, text);
  selected.due_at = text;
  return store_.due(selected, include_offline);
}

Result<std::optional<Message>> Queue::find(const std::string& message_id) {
  auto found = store_.find(message_id);
  if (found && found.value() && !found.value()->readable && !config_.return_unreadable) {
    return std::optional<Message>();
  }
  return found;
}

Result<std::vector<Message>> Queue::take_due(std::size_t limit, bool include_offline, const std::optional<Lease>& lease,
                                             Instant now, bool promotes) {
  if (promotes) {
    PEERCORE_RETURN_IF_ERROR(promote(now));
  }
  auto messages = due(limit, include_offline, now);
  if (messages && lease) {
    PEERCORE_RETURN_IF_ERROR(lease_all(messages.value(), *lease));
  }
  return messages;
}

Result<void> Queue::set_peer(const std::string& peer_id, bool online, Instant now) {
  return store_.set_peer(peer_id, online ? kOnline : kOffline, to_text(now));
}

Result<std::vector<Message>> Queue::peer_online(const std::string& peer_id, std::size_t limit,
                                                const std::optional<Lease>& lease, Instant now, bool promotes) {
  PEERCORE_RETURN_IF_ERROR(set_peer(peer_id, true, now));
  if (promotes) {
    PEERCORE_RETURN_IF_ERROR(promote(now));
    PEERCORE_RETURN_IF_ERROR(promote(now, peer_id));  // other recipients' messages may have filled the first slice
  }
  const std::string text = to_text(now);
  Selection selected = selection(peer_id, limit, text);
  if (config_.respect_backoff) {
    selected.due_at = text;
  }
  auto messages = store_.pending(selected);
  if (messages && lease) {
    PEERCORE_RETURN_IF_ERROR(lease_all(messages.value(), *lease));
  }
  return messages;
}

// ---- housekeeping

Result<SliceResult> Queue::cleanup(std::chrono::microseconds max_age, RowSlice slice, Instant now) {
  const auto expired_before = deletable_before(to_text(now));
  if (!expired_before) {
    return expired_before.error();
  }
  const Cutoffs cutoffs{expired_before.value(), to_text(before(now, max_age)), config_.keep_failed};
  auto deleted = store_.delete_outdated(cutoffs, slice);
  if (!deleted) {
    return deleted;
  }
  const SliceResult& rows = deleted.value();
  unsettled_.cleaned_expired += static_cast<std::uint64_t>(rows.pending);
  unsettled_.cleaned_delivered += static_cast<std::uint64_t>(rows.delivered);
  unsettled_.cleaned_failed += static_cast<std::uint64_t>(rows.total - rows.pending - rows.delivered);
  if (rows.pending > 0) {
    usage_.forget();
  }
  orphans_ = orphans_ || rows.total > 0;  // with any store, because v1.2 leaves orphans too
  return deleted;
}

Result<bool> Queue::sweep_orphans(std::size_t limit) {
  if (swept_ == 0 && !std::exchange(orphans_, false)) {
    return false;
  }
  const auto last = store_.delete_orphans(swept_, limit);
  if (!last) {
    return last.error();
  }
  swept_ = last.value();
  return swept_ != 0;
}

Result<std::int64_t> Queue::replay(const Filter& filter, Instant expires_at, Instant now) {
  usage_.forget();
  created_until_.clear();
  return store_.revive(filter, to_text(expires_at), to_text(now));
}

Result<SliceResult> Queue::purge(const Filter& filter, RowSlice slice) {
  usage_.forget();
  auto erased = store_.erase(filter, slice);
  orphans_ = orphans_ || (erased && erased.value().total > 0 && store_.leaves_orphans());
  return erased;
}

Result<std::pair<std::int64_t, std::int64_t>> Queue::import(const std::vector<std::string>& columns,
                                                            const std::vector<Record>& records,
                                                            const History& history) {
  usage_.forget();
  created_until_.clear();
  expired_until_.clear();
  const auto id = position_of(columns, "message_id");
  const std::pair<std::string_view, const std::string Message::*> compared[] = {
      {"sender_id", &Message::sender_id},
      {"recipient_id", &Message::recipient_id},
      {"message_type", &Message::message_type},
      {"payload", &Message::payload}};
  std::pair<std::int64_t, std::int64_t> counts{0, 0};
  for (const Record& record : records) {
    const auto inserted = store_.insert_record(columns, record);
    if (!inserted) {
      return inserted.error();
    }
    const std::string& message_id = record[id.value_or(0)].bytes;
    if (inserted.value()) {
      if (const auto due_at = scheduled_for(columns, record)) {
        PEERCORE_RETURN_IF_ERROR(store_.schedule(message_id, to_text(*due_at)));
      } else if (const auto attempts = history.find(message_id); attempts != history.end()) {
        for (const auto& [at, error] : attempts->second) {
          PEERCORE_RETURN_IF_ERROR(store_.add_attempt(message_id, at, error));
        }
      }
      ++counts.first;
      continue;
    }
    const auto there = store_.find(message_id);
    if (!there) {
      return there.error();
    }
    for (const auto& [name, field] : compared) {
      const auto position = position_of(columns, name);
      if (!position || !there.value()) {
        continue;
      }
      const std::string& given = record[*position].bytes;
      const std::string& stored = (*there.value()).*field;
      if (field == &Message::payload ? !wire::json::equal_json_text(given, stored) : given != stored) {
        return Error{Errc::message_id_conflict, "message id " + message_id + " is taken by another message"};
      }
    }
    ++counts.second;
  }
  return counts;
}

// ---- the transaction's end

void Queue::foreign_change(bool recount) noexcept {
  created_until_.clear();
  if (recount || usage_.row_bound().value_or(0) <= kQuicklyCounted) {
    usage_.forget();
  } else {
    usage_.forget_row_bound();
  }
}

void Queue::committed() noexcept {
  counters_ += unsettled_;
  unsettled_ = {};
  committed_expiry_scan_.reset();
  if (!unsettled_expired_.empty()) {
    config_.expiry_watch->report(std::exchange(unsettled_expired_, {}));
  }
}

void Queue::rolled_back() noexcept {
  usage_.forget();
  created_until_.clear();
  expired_until_.clear();
  orphans_ = true;
  unsettled_ = {};
  unsettled_expired_.clear();
  if (auto scan = std::exchange(committed_expiry_scan_, std::nullopt)) {
    expiry_scan_ = *std::move(scan);
  }
}

}  // namespace peercore::queue
