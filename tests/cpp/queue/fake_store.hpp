#pragma once

#include <algorithm>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "peercore/wire/json/value.hpp"
#include "queue/fake_table.hpp"

namespace peercore::queue::testing {

inline constexpr Instant kNow = std::chrono::sys_days{std::chrono::year{2027} / 1 / 15} + std::chrono::hours{8};

/// Messages in memory: the simplest thing that behaves as QueueStore says.
class FakeStore final : public QueueStore, public FakeTable {
 public:
  int recipients_looked_at = 0;  ///< calls of `recipient_state`

  // -- single messages
  Result<bool> insert(const NewMessage& message, std::string_view created_at, std::string_view expires_at) override {
    if (fails()) {
      return Errc::store_io;
    }
    if (has(message.message_id)) {
      return false;
    }
    Row row;
    row.row = ++last_row_;
    row.message_id = message.message_id;
    row.sender_id = message.sender_id;
    row.recipient_id = message.recipient_id;
    row.message_type = message.message_type;
    row.payload = message.payload;
    row.priority = message.priority;
    row.max_retries = message.max_retries;
    row.created_at = created_at;
    row.expires_at = expires_at;
    row.readable = wire::json::is_json(message.payload);
    rows.push_back(std::move(row));
    return true;
  }

  Result<std::string> last_created_at(std::string_view recipient) override {
    std::string found;
    for (const Row& each : rows) {
      if (each.recipient_id == recipient && each.status == Status::pending) {
        found = each.created_at.value_or("");
      }
    }
    return found;
  }

  Result<std::optional<Message>> find(std::string_view message_id) override {
    if (fails()) {
      return Errc::store_io;
    }
    return has(message_id) ? std::optional<Message>(row(message_id)) : std::nullopt;
  }

  Result<std::optional<MessageState>> state(std::string_view message_id, bool with_bytes) override {
    if (fails()) {
      return Errc::store_io;
    }
    if (!has(message_id)) {
      return std::optional<MessageState>();
    }
    return std::optional(state_of(row(message_id), with_bytes));
  }

  Result<void> set_delivered(std::int64_t number, std::string_view at) override {
    return change(number, [&](Row& row) {
      if (row.status == Status::pending) {
        row.error = {};
      }
      row.status = Status::delivered;
      row.delivered_at = at;
    });
  }

  Result<bool> set_delivered_if_pending(std::int64_t number, std::string_view message_id,
                                        std::string_view at) override {
    if (!has(message_id) || row(message_id).row != number || row(message_id).status != Status::pending) {
      return false;
    }
    PEERCORE_RETURN_IF_ERROR(set_delivered(number, at));
    return true;
  }

  Result<void> set_retry(std::int64_t number, std::int64_t retry_count, std::string_view next_retry_at) override {
    return change(number, [&](Row& row) {
      row.retry_count = retry_count;
      row.next_retry_at = next_retry_at;
    });
  }

  Result<void> set_failed(std::int64_t number, std::string_view error, std::string_view at) override {
    return change(number, [&](Row& row) {
      row.status = Status::failed;
      row.error = error;
      row.failed_at = at;
    });
  }

  Result<std::string> stored_error(std::int64_t number) override {
    std::string found;
    PEERCORE_RETURN_IF_ERROR(change(number, [&](const Row& row) { found = row.error.value_or(""); }));
    return found;
  }

  Result<void> set_error(std::int64_t number, std::string_view error) override {
    return change(number, [&](Row& row) { row.error = error; });
  }

  Result<void> add_attempt(std::string_view message_id, std::string_view at, std::string_view error) override {
    if (fails()) {
      return Errc::store_io;
    }
    tried.emplace_back(message_id, Attempt{std::string(at), 0, std::string(error)});
    return {};
  }

  Result<std::vector<Attempt>> attempts(std::string_view message_id) override {
    std::vector<Attempt> found;
    for (const auto& [id, attempt] : tried) {
      if (id == message_id) {
        found.push_back(attempt);
      }
    }
    return found;
  }

  // -- lists
  Result<std::vector<Message>> pending(const Selection& selection) override {
    if (fails()) {
      return Errc::store_io;
    }
    std::vector<Message> found = ordered(selection);
    const auto unreadable = [&](const Message& message) { return !message.readable && !selection.with_unreadable; };
    found.erase(std::remove_if(found.begin(), found.end(), unreadable), found.end());
    std::size_t count = 0;
    for (std::size_t bytes = 0; count < std::min(found.size(), selection.limit) && bytes < selection.byte_limit;) {
      bytes += found[count++].payload.size();
    }
    found.resize(count);
    return found;
  }

  Result<std::vector<std::int64_t>> pending_rows(const Selection& selection) override {
    if (fails()) {
      return Errc::store_io;
    }
    std::vector<std::int64_t> found;
    for (const Message& message : ordered(selection)) {
      found.push_back(message.row);
    }
    return found;
  }

  Result<std::vector<Message>> fetch(std::span<const std::int64_t> wanted, const Selection& selection) override {
    if (fails()) {
      return Errc::store_io;
    }
    std::vector<Message> found;
    for (const std::int64_t number : wanted) {
      for (const Row& row : rows) {
        if (row.row == number && row.readable && selects(selection, row)) {
          found.push_back(row);
        }
      }
    }
    return found;
  }

  Result<std::vector<Message>> due(const Selection& selection, bool include_offline) override {
    if (fails()) {
      return Errc::store_io;
    }
    std::vector<Message> found;
    for (const Row& row : rows) {
      if (row.readable && row.next_retry_at && selects(selection, row) &&
          (include_offline || !offline(row.recipient_id))) {
        found.push_back(row);
      }
    }
    in_order(found);
    found.resize(std::min(found.size(), selection.limit));
    return found;
  }

  Result<std::vector<Message>> dead(std::optional<std::string_view> recipient, std::size_t limit) override {
    std::vector<Message> found;
    for (const Row& row : rows) {
      if (row.status == Status::failed && row.readable && (!recipient || row.recipient_id == recipient) &&
          found.size() < limit) {
        found.push_back(row);
      }
    }
    return found;
  }

  // -- scheduled messages
  Result<void> schedule(std::string_view message_id, std::string_view due_at) override {
    if (fails()) {
      return Errc::store_io;
    }
    const auto later =
        std::find_if(scheduled.begin(), scheduled.end(), [&](const Row& each) { return each.next_retry_at > due_at; });
    scheduled.insert(later, row(message_id))->next_retry_at = due_at;
    std::erase_if(rows, [&](const Row& each) { return each.message_id == message_id; });
    return {};
  }

  Result<std::optional<std::string>> first_scheduled() override {
    if (fails()) {
      return Errc::store_io;
    }
    return scheduled.empty() ? std::nullopt : scheduled.front().next_retry_at;
  }

  Result<std::optional<Message>> due_scheduled(std::optional<std::string_view> recipient,
                                               std::string_view now) override {
    if (fails()) {
      return Errc::store_io;
    }
    for (const Row& each : scheduled) {
      if (each.next_retry_at <= now && (!recipient || each.recipient_id == *recipient)) {
        return std::optional<Message>(each);
      }
    }
    return std::optional<Message>();
  }

  Result<std::optional<std::int64_t>> copy_scheduled(const Message& message) override {
    if (fails()) {
      return Errc::store_io;
    }
    if (has(message.message_id)) {
      return std::optional<std::int64_t>();
    }
    Row& copy = rows.emplace_back(Row{message, {}, {}, {}});
    copy.row = ++last_row_;
    copy.next_retry_at.reset();
    return std::optional(copy.row);
  }

  Result<void> drop_scheduled(std::int64_t number) override {
    if (fails()) {
      return Errc::store_io;
    }
    std::erase_if(scheduled, [&](const Row& each) { return each.row == number; });
    return {};
  }

  // -- peers and delivery
  Result<void> set_peer(std::string_view peer_id, std::string_view status, std::string_view last_seen) override {
    if (fails()) {
      return Errc::store_io;
    }
    peers.insert_or_assign(std::string(peer_id), std::pair(std::string(status), std::string(last_seen)));
    return {};
  }

  Result<std::optional<std::string>> next_recipient(std::optional<std::string_view> after) override {
    if (fails()) {
      return Errc::store_io;
    }
    std::optional<std::string> first;
    for (const Row& row : rows) {
      if (row.status == Status::pending && (!after || row.recipient_id > *after) &&
          (!first || row.recipient_id < *first)) {
        first = row.recipient_id;
      }
    }
    return first;
  }

  Result<RecipientState> recipient_state(std::string_view recipient, std::string_view now) override {
    ++recipients_looked_at;
    if (fails()) {
      return Errc::store_io;
    }
    const bool leased = std::any_of(rows.begin(), rows.end(), [&](const Row& row) {
      return row.recipient_id == recipient && row.status == Status::pending && is_leased(row.row, now);
    });
    return RecipientState{offline(recipient), leased};
  }

  Result<void> need_leases() override { return fails() ? Result<void>(Errc::store_io) : Result<void>(); }

  Result<void> set_lease(std::int64_t number, std::string_view /*recipient*/, const Lease& lease) override {
    if (fails()) {
      return Errc::store_io;
    }
    leases.insert_or_assign(number, lease);
    return {};
  }

  Result<std::optional<Lease>> lease(std::int64_t number) override {
    if (fails()) {
      return Errc::store_io;
    }
    const auto found = leases.find(number);
    return found != leases.end() ? std::optional(found->second) : std::nullopt;
  }

  Result<bool> drop_lease_of(std::int64_t number, std::string_view owner) override {
    const auto held = lease(number);
    if (!held) {
      return held.error();
    }
    if (!held.value() || !held.value()->belongs_to(owner)) {
      return false;
    }
    PEERCORE_RETURN_IF_ERROR(drop_lease(number));
    return true;
  }
  Result<void> drop_lease(std::int64_t number) override {
    if (fails()) {
      return Errc::store_io;
    }
    leases.erase(number);
    return {};
  }

  Result<void> pull_retries(std::string_view latest, std::string_view now) override {
    if (fails()) {
      return Errc::store_io;
    }
    for (Row& row : rows) {
      if (row.status == Status::pending && row.next_retry_at > latest) {
        row.next_retry_at = now;
      }
    }
    return {};
  }

  Result<std::optional<std::string>> next_due(std::string_view now) override {
    if (fails()) {
      return Errc::store_io;
    }
    std::optional<std::string> first;
    for (const Row& row : rows) {
      if (row.status == Status::pending && row.next_retry_at > now && (!first || row.next_retry_at < first)) {
        first = row.next_retry_at;
      }
    }
    return first;
  }

  // -- housekeeping
  Result<ExpiredSlice> expired(const ExpiryPosition& after, std::string_view now, std::size_t limit) override {
    if (fails()) {
      return Errc::store_io;
    }
    expired_since = after.expires_at;
    std::vector<ExpiredMessage> found;
    for (const Row& row : rows) {
      if (row.status == Status::pending && row.expires_at && *row.expires_at <= now &&
          std::tie(*row.expires_at, row.row) > std::tie(after.expires_at, after.row)) {
        found.push_back({state_of(row, true), row.message_id, *row.expires_at});
      }
    }
    std::stable_sort(found.begin(), found.end(),
                     [](const auto& left, const auto& right) { return left.expires_at < right.expires_at; });
    if (found.size() < limit) {
      return ExpiredSlice{found, std::nullopt};
    }
    found.resize(limit);
    return ExpiredSlice{found, ExpiryPosition{found.back().expires_at, found.back().state.row}};
  }

  Result<AddedRows> added_after(std::int64_t after) override {
    if (fails()) {
      return Errc::store_io;
    }
    AddedRows added;
    for (const Row& row : rows) {
      added.last_row = row.row;
      if (row.row > after && row.status == Status::pending && row.expires_at) {
        added.earliest_expiry = std::min(added.earliest_expiry.value_or(*row.expires_at), *row.expires_at);
      }
    }
    return added;
  }

  Result<SliceResult> delete_outdated(const Cutoffs& cutoffs, RowSlice slice) override {
    return erase_if(slice, [&](const Row& row) {
      if (row.status == Status::pending) {
        return row.expires_at && *row.expires_at < cutoffs.expired_before;
      }
      if (row.delivered_at) {
        return row.status != Status::other && *row.delivered_at < cutoffs.ended_before;
      }
      const auto& age = row.failed_at ? row.failed_at : row.created_at;
      return row.status == Status::failed && !cutoffs.keep_failed && age && *age < cutoffs.ended_before;
    });
  }

  [[nodiscard]] bool leaves_orphans() const noexcept override { return true; }

  Result<std::int64_t> delete_orphans(std::int64_t /*after*/, std::size_t /*limit*/) override {
    if (fails()) {
      return Errc::store_io;
    }
    std::erase_if(tried, [&](const auto& attempt) { return !has(attempt.first); });
    std::erase_if(leases, [&](const auto& lease) {
      return std::none_of(rows.begin(), rows.end(), [&](const Row& row) { return row.row == lease.first; });
    });
    return 0;
  }

  Result<Stats> stats() override {
    Stats stats;
    for (const Row& row : rows) {
      ++stats.total;
      stats.pending += row.status == Status::pending ? 1 : 0;
      stats.delivered += row.status == Status::delivered ? 1 : 0;
      stats.failed += row.status == Status::failed ? 1 : 0;
      if (row.status == Status::pending) {
        ++stats.by_recipient[row.recipient_id];
      }
    }
    return stats;
  }

  // -- raw rows: as much of them as import and purge need
  Result<std::vector<Record>> records(const Filter& filter, std::int64_t after_row, std::size_t limit) override {
    std::vector<Record> found;
    for (const Row& row : rows) {
      if (row.row > after_row && matches(filter, row) && found.size() < limit) {
        found.push_back({{RawValue::Kind::integer, row.row, 0.0, {}},
                         text(row.message_id),
                         text(row.sender_id),
                         text(row.recipient_id),
                         text(row.message_type),
                         text(row.payload)});
      }
    }
    return found;
  }

  // No rule of the queue reads these two.
  Result<std::vector<Record>> attempt_records(std::int64_t /*after_row*/, std::size_t /*limit*/) override {
    return std::vector<Record>();
  }
  Result<std::vector<Record>> peer_records() override { return std::vector<Record>(); }

  Result<bool> insert_record(std::span<const std::string> columns, const Record& record) override {
    const auto value = [&](std::string_view name) {
      const auto found = std::find(columns.begin(), columns.end(), name);
      return found != columns.end() ? record[static_cast<std::size_t>(found - columns.begin())].bytes : std::string();
    };
    return insert({value("message_id"), value("sender_id"), value("recipient_id"), value("message_type"),
                   value("payload"), 5, 5, kLatest},
                  "", to_text(kLatest));
  }

  Result<CountedSlice> count(const Filter& filter, std::int64_t after_row) override {
    std::map<std::string, std::int64_t> counts;
    for (const Row& row : rows) {
      if (row.row > after_row && matches(filter, row)) {
        ++counts[name_of(row.status)];
      }
    }
    return CountedSlice({counts.begin(), counts.end()}, std::nullopt);
  }

  Result<SliceResult> erase(const Filter& filter, RowSlice slice) override {
    return erase_if(slice, [&](const Row& row) { return matches(filter, row); });
  }

  Result<std::int64_t> revive(const Filter& filter, std::string_view expires_at, std::string_view due_at) override {
    if (fails()) {
      return Errc::store_io;
    }
    std::int64_t revived = 0;
    for (Row& row : rows) {
      if (row.status == Status::failed && matches(filter, row)) {
        row.status = Status::pending;
        row.retry_count = 0;
        row.next_retry_at = std::string(due_at);
        row.failed_at.reset();
        row.delivered_at.reset();
        row.error.reset();
        row.expires_at = row.expires_at ? std::max(*row.expires_at, std::string(expires_at)) : row.expires_at;
        ++revived;
      }
    }
    return revived;
  }

  // -- usage
  Result<std::size_t> row_bound() override {
    if (fails()) {
      return Errc::store_io;
    }
    return rows.empty() ? std::size_t{0} : static_cast<std::size_t>(rows.back().row - rows.front().row + 1);
  }

  Result<Usage> usage(std::string_view recipient, bool with_bytes) override {
    return count_usage(recipient, with_bytes);
  }
  Result<Usage> total_usage(bool with_bytes) override { return count_usage(std::nullopt, with_bytes); }

  Result<std::optional<MessageState>> drop_oldest(std::string_view recipient, std::string_view now) override {
    if (fails()) {
      return Errc::store_io;
    }
    const auto oldest = std::find_if(rows.begin(), rows.end(), [&](const Row& row) {
      return row.status == Status::pending && (recipient.empty() || row.recipient_id == recipient) &&
             !is_leased(row.row, now);
    });
    if (oldest == rows.end()) {
      return std::optional<MessageState>();
    }
    const MessageState dropped = state_of(*oldest, true);
    rows.erase(oldest);
    return std::optional(dropped);
  }

  Result<std::vector<MessageState>> drop_expired(std::string_view since, std::string_view now,
                                                 std::size_t limit) override {
    if (fails()) {
      return Errc::store_io;
    }
    expired_since = since;
    std::vector<MessageState> dropped;
    std::erase_if(rows, [&](const Row& row) {
      const bool expired = row.status == Status::pending && row.expires_at >= since && row.expires_at < now;
      if (expired && dropped.size() < limit) {
        dropped.push_back(state_of(row, true));
        return true;
      }
      return false;
    });
    return dropped;
  }
};

}  // namespace peercore::queue::testing
