// SqliteQueueStore's statements on many rows at once: ageing, raw rows, usage.
#include <algorithm>
#include <limits>
#include <map>
#include <utility>

#include "peercore/storage/sqlite_queue_store.hpp"

namespace peercore::storage {

using queue::Filter;
using queue::MessageState;
using queue::SliceResult;
using queue::Usage;

namespace {

// The columns of `messages` that an exported row brings back. It gets a new row id.
constexpr std::array kImported = {"message_id",  "sender_id",     "recipient_id", "message_type",  "payload",
                                  "priority",    "created_at",    "expires_at",   "status",        "retry_count",
                                  "max_retries", "next_retry_at", "delivered_at", "error_message", "failed_at"};

// Stands in for `messages m` in a query of the scheduled messages. It has the columns of kRecordColumns.
constexpr const char* kScheduledRows =
    "(SELECT id, message_id, sender_id, recipient_id, message_type, payload, priority, created_at, expires_at, "
    "'scheduled' AS status, 0, max_retries, due_at, NULL AS delivered_at, NULL, NULL, NULL, NULL "
    "FROM peercore_scheduled) m";

constexpr std::int64_t kFirstRow = std::numeric_limits<std::int64_t>::min();

// SQLite may copy changed payloads to the journal and overwrite them, all while it holds the lock.
constexpr std::int64_t kMaxSliceBytes = 32 << 20U;
// A slice also ends when it has read this many pages of other rows, so that it is brief even if it finds nothing.
constexpr std::uint32_t kMaxSlicePages = 2048;

// Shorter payloads share their pages, and are counted as fast as they could be looked up.
constexpr std::size_t kMinRememberedBytes = 1024;
constexpr std::size_t kMaxRememberedSizes = 1 << 18U;

// The same as `m.status = 'pending'`. It reads only the first page of the row, which has the recipient.
constexpr const char* kIsPendingByIndex =
    "EXISTS (SELECT 1 FROM messages i INDEXED BY idx_recipient_status "
    "WHERE i.recipient_id IS m.recipient_id AND i.status = 'pending' AND i.id = m.id)";

// Parameters: ?1 status, ?2 recipient, ?3 created_before, ?4 the cursor or the row; each condition only where it is
// asked for, so that SQLite can use an index for it.
std::string conditions_of(const Filter& filter) {
  std::string sql = filter.status ? " AND m.status = ?1" : "";
  sql += filter.recipient ? " AND m.recipient_id = ?2" : "";
  sql += filter.created_before.empty() ? "" : " AND m.created_at < ?3";
  return sql;
}

auto append_to(std::vector<queue::Record>& records) {
  return [&records](Statement& row) {
    queue::Record& record = records.emplace_back();
    for (int column = 0; column < row.columns(); ++column) {
      record.push_back(row.raw(column));
    }
  };
}

// Describes a message that has expired or is evicted. The row begins with its id, recipient_id and payload size.
MessageState dropped_state(const Statement& row) {
  MessageState state;
  state.row = row.integer(0);
  state.recipient_id = row.text(1);
  state.payload_bytes = static_cast<std::size_t>(row.integer(2));
  return state;
}

}  // namespace

// Collects the rows that one transaction changes or counts, and decides when they are enough. Tell it of each row that
// has been read, in order.
class SqliteQueueStore::Slice {
 public:
  Slice(const Database& database, std::size_t limit) noexcept
      : database_(&database), limit_(limit), pages_seen_(database.pages_read()) {}

  // The statement's row begins with the status, whether it has a time of delivery, and the payload's length.
  void take(StoredRow stored, const Statement& row) {
    const std::string status = row.text(0);
    rows_.push_back(stored);
    ++by_status_[status];
    ++result_.total;
    result_.pending += status == "pending" ? 1 : 0;
    result_.delivered += status == "pending" ? 0 : row.integer(1);
    bytes_ += row.integer(2);
    advance_to(stored.id);
  }

  void pass_over(std::int64_t row) noexcept {
    pages_passed_ += database_->pages_read() - pages_seen_;
    advance_to(row);
  }

  [[nodiscard]] bool is_full() const noexcept { return result_.more; }
  [[nodiscard]] const std::vector<StoredRow>& rows() const noexcept { return rows_; }
  [[nodiscard]] const SliceResult& result() const noexcept { return result_; }
  [[nodiscard]] queue::Counts counts() const { return {by_status_.begin(), by_status_.end()}; }

 private:
  void advance_to(std::int64_t row) noexcept {
    pages_seen_ = database_->pages_read();
    result_.last_row = row;
    result_.more = rows_.size() >= limit_ || bytes_ >= kMaxSliceBytes || pages_passed_ >= kMaxSlicePages;
  }

  const Database* database_;
  std::size_t limit_;
  std::uint32_t pages_seen_;  // the connection's count after the previous row
  std::uint32_t pages_passed_ = 0;
  std::int64_t bytes_ = 0;
  std::vector<StoredRow> rows_;
  std::map<std::string, std::int64_t> by_status_;
  SliceResult result_;
};

Result<void> SqliteQueueStore::delete_message(std::int64_t row) {
  if (!leaves_orphans()) {
    PEERCORE_RETURN_IF_ERROR(
        statement("DELETE FROM delivery_attempts WHERE message_id = (SELECT message_id FROM messages WHERE id = ?)")
            .run(row));
    PEERCORE_RETURN_IF_ERROR(drop_lease(row));
  }
  return done(statement("DELETE FROM messages WHERE id = ?").run(row));
}

Result<SqliteQueueStore::Slice> SqliteQueueStore::find_slice(const Filter& filter, queue::RowSlice rows) {
  const auto query = [&](const char* table) -> Statement& {
    return statement(std::string("SELECT m.status, m.delivered_at IS NOT NULL, length(CAST(m.payload AS BLOB)) FROM ") +
                     table + " WHERE m.id = ?4" + conditions_of(filter));
  };
  Statement& of_messages = query("messages m");
  Statement& of_scheduled = query(kScheduledRows);
  Slice slice(*database_, rows.limit);
  const auto look_at = [&](StoredRow stored) -> Result<bool> {
    const std::size_t taken = slice.rows().size();
    PEERCORE_RETURN_IF_ERROR((stored.table == Table::messages ? of_messages : of_scheduled)
                                 .for_each([&](Statement& row) { slice.take(stored, row); }, filter.status,
                                           filter.recipient, filter.created_before, stored.id));
    if (slice.rows().size() == taken) {
      slice.pass_over(stored.id);
    }
    return !slice.is_full();
  };
  PEERCORE_RETURN_IF_ERROR(for_each_candidate(filter, rows, look_at));
  return slice;
}

Result<SliceResult> SqliteQueueStore::delete_rows(const Slice& slice) {
  for (const StoredRow row : slice.rows()) {
    PEERCORE_RETURN_IF_ERROR(row.table == Table::messages ? delete_message(row.id) : drop_scheduled(row.id));
  }
  return slice.result();
}

// ---- ageing

// The index of expiry times holds the delivered and failed messages too.
Result<queue::ExpiredSlice> SqliteQueueStore::expired(const queue::ExpiryPosition& after, std::string_view now,
                                                      std::size_t limit) {
  queue::ExpiredSlice found;
  const std::uint32_t pages = database_->pages_read();
  const auto note = [&](Statement& row) {
    if (!row.is_null(2)) {
      found.messages.push_back({dropped_state(row), row.text(3), row.text(4)});
    }
    if (found.messages.size() >= limit || database_->pages_read() - pages >= kMaxSlicePages) {
      found.next = {row.text(4), row.integer(0)};
      row.stop();
    }
  };
  PEERCORE_RETURN_IF_ERROR(
      statement(std::string("SELECT id, recipient_id, CASE WHEN ") + kIsPendingByIndex +
                " THEN coalesce(length(CAST(payload AS BLOB)), 0) END, message_id, expires_at FROM messages m "
                "WHERE expires_at BETWEEN ?1 AND ?3 AND (expires_at > ?1 OR id > ?2) ORDER BY expires_at, id")
          .for_each(note, after.expires_at, after.row, now));
  return found;
}

Result<queue::AddedRows> SqliteQueueStore::added_after(std::int64_t row) {
  queue::AddedRows added;
  const auto note = [&](Statement& found) { added = {found.integer(0), found.optional_text(1)}; };
  // A row's status and expiry follow its payload, so the query would read each new payload once more.
  const bool are_all_known = row == inserted_.last_row && first_own_row_ && *first_own_row_ - 1 <= row;
  // For min(), SQLite would walk the index of expiry times through the whole history.
  PEERCORE_RETURN_IF_ERROR(
      statement("SELECT (SELECT coalesce(max(id), 0) FROM messages), min(expires_at) FROM messages NOT INDEXED "
                "WHERE id > ? AND status = 'pending' AND typeof(expires_at) = 'text'")
          .for_each(note, are_all_known ? std::numeric_limits<std::int64_t>::max() : row));
  if (are_all_known) {
    added.earliest_expiry = std::move(inserted_.earliest_expiry);
  }
  inserted_ = {added.last_row, std::nullopt};
  return added;
}

// One pass through the table finds all kinds. No index has the time of delivery, so that pass is needed anyway.
Result<SliceResult> SqliteQueueStore::delete_outdated(const queue::Cutoffs& cutoffs, queue::RowSlice rows) {
  if (rows.limit == 0) {
    return SliceResult{};
  }
  const std::string failed_at = extras_.failed_at ? "failed_at, created_at" : "created_at";
  const std::string is_outdated =
      "CASE status WHEN 'delivered' THEN delivered_at < ?2 WHEN 'pending' THEN expires_at < ?1 "
      "WHEN 'failed' THEN coalesce(delivered_at, " +
      (cutoffs.keep_failed ? "NULL" : failed_at) + ") < ?2 END";
  Slice slice(*database_, rows.limit);
  const auto look_at = [&](Statement& row) {
    if (row.is_null(2)) {
      slice.pass_over(row.integer(3));
    } else {
      slice.take({row.integer(3)}, row);
    }
    if (slice.is_full()) {
      row.stop();
    }
  };
  PEERCORE_RETURN_IF_ERROR(
      statement("SELECT status, delivered_at IS NOT NULL, CASE WHEN " + is_outdated +
                " THEN coalesce(length(CAST(payload AS BLOB)), 0) END, id FROM messages WHERE id > ?3 ORDER BY id")
          .for_each(look_at, cutoffs.expired_before, cutoffs.ended_before, rows.after_row));
  return delete_rows(slice);
}

Result<std::int64_t> SqliteQueueStore::delete_orphans(std::int64_t after, std::size_t limit) {
  if (after == 0 && extras_.leases) {  // there are no more of them than there are deliveries in flight
    PEERCORE_RETURN_IF_ERROR(statement("DELETE FROM peercore_leases WHERE NOT EXISTS (SELECT 1 FROM messages m WHERE "
                                       "m.id = peercore_leases.message)")
                                 .run());
  }
  std::int64_t last = 0;
  PEERCORE_RETURN_IF_ERROR(statement("SELECT coalesce(max(id), 0) FROM (SELECT id FROM delivery_attempts WHERE id > ?1 "
                                     "ORDER BY id LIMIT ?2)")
                               .for_each([&](Statement& row) { last = row.integer(0); }, after, sql_limit(limit)));
  const auto attempts = statement(
                            "DELETE FROM delivery_attempts WHERE id > ?1 AND id <= ?2 AND NOT EXISTS (SELECT 1 FROM "
                            "messages m WHERE m.message_id = delivery_attempts.message_id)")
                            .run(after, last);
  return attempts ? Result<std::int64_t>(last) : attempts.error();
}

// ---- raw rows

Result<std::vector<queue::Record>> SqliteQueueStore::records(const Filter& filter, std::int64_t after_row,
                                                             std::size_t limit) {
  std::string sql =
      "SELECT m.id, m.message_id, m.sender_id, m.recipient_id, m.message_type, m.payload, m.priority, m.created_at, "
      "m.expires_at, m.status, m.retry_count, m.max_retries, m.next_retry_at, m.delivered_at, m.error_message, ";
  sql += extras_.failed_at ? "m.failed_at, " : "NULL, ";
  sql += extras_.leases ? "l.owner, l.until FROM messages m LEFT JOIN peercore_leases l ON l.message = m.id"
                        : "NULL, NULL FROM messages m";
  const std::string where = " WHERE m.id = ?4" + conditions_of(filter);
  Statement& of_messages = statement(sql + where);
  Statement& of_scheduled = statement(std::string("SELECT * FROM ") + kScheduledRows + where);
  std::vector<queue::Record> found;
  const auto read = [&](StoredRow row) -> Result<bool> {
    PEERCORE_RETURN_IF_ERROR(
        (row.table == Table::messages ? of_messages : of_scheduled)
            .for_each(append_to(found), filter.status, filter.recipient, filter.created_before, row.id));
    return found.size() < limit;
  };
  PEERCORE_RETURN_IF_ERROR(for_each_candidate(filter, {limit, after_row}, read));
  return found;
}

Result<std::vector<queue::Record>> SqliteQueueStore::attempt_records(std::int64_t after_row, std::size_t limit) {
  std::vector<queue::Record> found;
  const auto ran = statement(
                       "SELECT rowid, message_id, attempted_at, error_message FROM delivery_attempts "
                       "WHERE rowid > ? AND NOT coalesce(success, 0) ORDER BY rowid LIMIT ?")
                       .for_each(append_to(found), after_row, sql_limit(limit));
  return ran ? Result<std::vector<queue::Record>>(std::move(found)) : ran.error();
}

Result<std::vector<queue::Record>> SqliteQueueStore::peer_records() {
  std::vector<queue::Record> found;
  const auto ran = statement("SELECT peer_id, status FROM peers").for_each(append_to(found));
  return ran ? Result<std::vector<queue::Record>>(std::move(found)) : ran.error();
}

Result<bool> SqliteQueueStore::insert_record(std::span<const std::string> columns, const queue::Record& record) {
  std::string names;
  std::string marks;
  queue::Record values;
  for (std::size_t i = 0; i < columns.size() && i < record.size(); ++i) {
    const bool known = std::find(kImported.begin(), kImported.end(), columns[i]) != kImported.end();
    if (!known || (columns[i] == "failed_at" && record[i].kind == queue::RawValue::Kind::null)) {
      continue;
    }
    if (columns[i] == "message_id") {
      if (const auto taken = is_scheduled(record[i].bytes); !taken || taken.value()) {
        return taken ? Result<bool>(false) : taken;
      }
    }
    if (columns[i] == "failed_at") {
      PEERCORE_RETURN_IF_ERROR(need_failed_at());
    }
    names += (names.empty() ? "" : ", ") + columns[i];
    marks += marks.empty() ? "?" : ", ?";
    values.push_back(record[i]);
  }
  Statement& insert =
      statement("INSERT INTO messages (" + names + ") VALUES (" + marks + ") ON CONFLICT (message_id) DO NOTHING");
  first_own_row_.reset();
  const auto ran = insert.run_record(values);
  return ran ? Result<bool>(ran.value() > 0) : ran.error();
}

Result<queue::CountedSlice> SqliteQueueStore::count(const Filter& filter, std::int64_t after_row) {
  if (!filter.created_before.empty() || !filter.message_ids.empty()) {
    const auto slice = find_slice(filter, {Limits::kUnlimited, after_row});
    if (!slice) {
      return slice.error();
    }
    const SliceResult& end = slice.value().result();
    return queue::CountedSlice(slice.value().counts(), end.more ? std::optional(end.last_row) : std::nullopt);
  }
  // The indices have the answer. The plus keeps SQLite from walking through the table instead.
  std::map<std::string, std::int64_t> counts;
  const auto count_in = [&](const char* table) {
    return statement(std::string("SELECT m.status, count(*) FROM ") + table + " WHERE +m.id > ?4" +
                     conditions_of(filter) + " GROUP BY 1")
        .for_each([&](Statement& row) { counts[row.text(0)] += row.integer(1); }, filter.status, filter.recipient,
                  filter.created_before, after_row);
  };
  PEERCORE_RETURN_IF_ERROR(count_in("messages m INDEXED BY idx_recipient_status"));
  if (reaches_scheduled(filter)) {
    PEERCORE_RETURN_IF_ERROR(count_in(kScheduledRows));
  }
  return queue::CountedSlice({counts.begin(), counts.end()}, std::nullopt);
}

Result<SliceResult> SqliteQueueStore::erase(const Filter& filter, queue::RowSlice rows) {
  // Other purges read many rows anyway. They may be making room on a full disk, which the index would take.
  if (filter.recipient || !filter.message_ids.empty()) {
    PEERCORE_RETURN_IF_ERROR(want_index_if_many_attempts());
  }
  const auto slice = find_slice(filter, rows);
  return slice ? delete_rows(slice.value()) : slice.error();
}

// Not in slices, or a worker would send the first slice before a more urgent message of a later one.
Result<std::int64_t> SqliteQueueStore::revive(const Filter& filter, std::string_view expires_at,
                                              std::string_view due_at) {
  Filter failed = filter;
  failed.status = filter.status.value_or("failed");
  if (failed.status != "failed") {
    return std::int64_t{0};
  }
  std::string sql = "UPDATE messages AS m SET status = 'pending', retry_count = 0, next_retry_at = ?6, ";
  sql += extras_.failed_at ? "failed_at = NULL, " : "";
  sql +=
      "delivered_at = NULL, error_message = NULL, expires_at = CASE WHEN expires_at < ?5 THEN ?5 ELSE expires_at END "
      "WHERE m.id = ?4";
  Statement& update = statement(sql + conditions_of(failed));
  first_pending_.reset();
  std::int64_t revived = 0;
  const auto revive_row = [&](StoredRow row) -> Result<bool> {
    const auto updated = update.run(failed.status, failed.recipient, failed.created_before, row.id, expires_at, due_at);
    revived += updated ? updated.value() : 0;
    return updated ? Result<bool>(true) : updated.error();
  };
  PEERCORE_RETURN_IF_ERROR(for_each_candidate(failed, {Limits::kUnlimited, kFirstRow}, revive_row));
  return revived;
}

// ---- usage

Result<std::size_t> SqliteQueueStore::row_bound() {
  std::size_t rows = 0;
  // As two sub-queries, each of them reads one end of the table.
  std::string sql = "SELECT coalesce((SELECT max(id) FROM messages) - (SELECT min(id) FROM messages) + 1, 0)";
  if (extras_.scheduled) {
    sql += " + coalesce((SELECT max(id) FROM peercore_scheduled) - (SELECT min(id) FROM peercore_scheduled) + 1, 0)";
  }
  const auto ran = statement(sql).for_each([&](Statement& row) { rows = static_cast<std::size_t>(row.integer(0)); });
  return ran ? Result<std::size_t>(rows) : ran.error();
}

Result<Usage> SqliteQueueStore::usage(std::string_view recipient, bool with_bytes) {
  return count_usage(recipient, with_bytes);
}

Result<Usage> SqliteQueueStore::total_usage(bool with_bytes) { return count_usage(std::nullopt, with_bytes); }

Result<Usage> SqliteQueueStore::count_usage(std::optional<std::string_view> recipient, bool with_bytes) {
  const std::string select = with_bytes ? "SELECT id FROM " : "SELECT count(*) FROM ";
  const std::string condition = recipient ? "recipient_id = ?1" : "?1 IS NULL";
  Usage usage;
  const auto add = [&](Table table, Statement& query) {
    const auto add_count = [&](Statement& row) { usage.rows += static_cast<std::size_t>(row.integer(0)); };
    return with_bytes ? add_usage(table, query, recipient, usage) : done(query.for_each(add_count, recipient));
  };
  const std::string index = extras_.pending_index ? "idx_peercore_pending" : "idx_recipient_status";
  Statement& pending =
      statement(select + "messages INDEXED BY " + index + " WHERE status = 'pending' AND " + condition);
  PEERCORE_RETURN_IF_ERROR(add(Table::messages, pending));
  if (extras_.scheduled) {
    Statement& scheduled = statement(select + "peercore_scheduled WHERE " + condition);
    PEERCORE_RETURN_IF_ERROR(add(Table::scheduled, scheduled));
  }
  return usage;
}

// The usage is counted again after another connection has written. So the lengths are remembered, and a count reads
// only the index and the first page of each new row.
Result<void> SqliteQueueStore::add_usage(Table table, Statement& query, std::optional<std::string_view> recipient,
                                         Usage& usage) {
  std::vector<std::int64_t> unknown;
  const auto add_known = [&](Statement& row) {
    ++usage.rows;
    if (const auto known = payload_bytes_.find(row.integer(0)); known != payload_bytes_.end()) {
      usage.bytes += known->second;
    } else {
      unknown.push_back(row.integer(0));
    }
  };
  PEERCORE_RETURN_IF_ERROR(query.for_each(add_known, recipient));
  if (payload_bytes_.size() >= kMaxRememberedSizes) {  // most of those messages are gone
    payload_bytes_.clear();
  }
  std::ranges::sort(unknown);
  ValueSizes sizes(*database_, table == Table::messages ? "messages" : "peercore_scheduled", "payload");
  for (const std::int64_t row : unknown) {
    const auto bytes = sizes.of(row);
    if (!bytes) {
      return bytes.error();
    }
    usage.bytes += bytes.value();
    if (bytes.value() >= kMinRememberedBytes && payload_bytes_.size() < kMaxRememberedSizes) {
      payload_bytes_.emplace(row, bytes.value());
    }
  }
  return {};
}

Result<std::optional<MessageState>> SqliteQueueStore::drop_oldest(std::string_view recipient, std::string_view now) {
  Filter pending;
  pending.status = "pending";
  if (!recipient.empty()) {
    pending.recipient = recipient;
  }
  const std::int64_t after_row = first_pending_ ? *first_pending_ - 1 : kFirstRow;
  std::optional<MessageState> oldest;
  std::optional<std::int64_t> first;
  const auto take_if_unleased = [&](StoredRow stored) -> Result<bool> {
    first = first.value_or(stored.id);
    const auto held = lease(stored.id);
    if (!held || (held.value() && held.value()->until > now)) {
      return held ? Result<bool>(true) : held.error();
    }
    PEERCORE_RETURN_IF_ERROR(
        statement("SELECT id, recipient_id, length(CAST(payload AS BLOB)) FROM messages WHERE id = ?")
            .for_each([&](Statement& row) { oldest = dropped_state(row); }, stored.id));
    return false;
  };
  PEERCORE_RETURN_IF_ERROR(for_each_candidate(pending, {1, after_row}, take_if_unleased));
  if (recipient.empty()) {
    first_pending_ = first;
  }
  if (extras_.scheduled) {
    std::optional<MessageState> scheduled;
    std::string sql =
        "SELECT id, recipient_id, length(CAST(payload AS BLOB)) FROM peercore_scheduled WHERE id = "
        "(SELECT min(id) FROM peercore_scheduled WHERE ";
    sql += recipient.empty() ? "?1 = '')" : "recipient_id = ?1)";
    PEERCORE_RETURN_IF_ERROR(
        statement(sql).for_each([&](Statement& row) { scheduled = dropped_state(row); }, recipient));
    if (scheduled && (!oldest || scheduled->row < oldest->row)) {
      PEERCORE_RETURN_IF_ERROR(drop_scheduled(scheduled->row));
      return scheduled;
    }
  }
  if (!oldest) {
    return oldest;
  }
  const auto deleted = delete_message(oldest->row);
  return deleted ? Result<std::optional<MessageState>>(std::move(oldest)) : deleted.error();
}

Result<std::vector<MessageState>> SqliteQueueStore::drop_expired(std::string_view since, std::string_view now,
                                                                 std::size_t limit) {
  std::vector<MessageState> expired;
  PEERCORE_RETURN_IF_ERROR(
      statement(std::string("SELECT id, recipient_id, length(CAST(payload AS BLOB)) FROM messages m "
                            "WHERE expires_at >= ?1 AND expires_at < ?2 AND ") +
                kIsPendingByIndex + " ORDER BY expires_at LIMIT ?3")
          .for_each([&](Statement& row) { expired.push_back(dropped_state(row)); }, since, now, sql_limit(limit)));
  for (const MessageState& each : expired) {
    PEERCORE_RETURN_IF_ERROR(delete_message(each.row));
  }
  return expired;
}

}  // namespace peercore::storage
