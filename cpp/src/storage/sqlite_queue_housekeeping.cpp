// SqliteQueueStore's statements on many rows at once: ageing, raw rows, usage.
#include <algorithm>
#include <limits>
#include <utility>

#include "peercore/storage/sqlite_queue_store.hpp"

namespace peercore::storage {

using queue::Deleted;
using queue::Filter;
using queue::MessageState;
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

// SQLite may copy deleted payloads to the journal and overwrite them, all while it holds the lock.
constexpr std::int64_t kMaxSliceBytes = 32 << 20U;

// Candidates for the next ?6 rows of recipient ?2 after row ?5. The index has them in order only within a status, so
// this takes so many of each status. Otherwise every page would sort all rows of the recipient.
constexpr const char* kPageOfRecipient =
    " WHERE m.id IN (WITH RECURSIVE statuses(word) AS (SELECT min(status) FROM messages WHERE recipient_id = ?2 "
    "UNION ALL SELECT (SELECT min(status) FROM messages WHERE recipient_id = ?2 AND status > word) FROM statuses "
    "WHERE word IS NOT NULL) SELECT page.id FROM statuses CROSS JOIN messages page ON page.id IN "
    "(SELECT id FROM messages WHERE recipient_id = ?2 AND status IS word AND id > ?5 ORDER BY id LIMIT ?6))";

// Parameters: ?1 status, ?2 recipient, ?3 created_before, ?4 message id; each condition only where it is asked for, so
// that SQLite can use an index for it.
std::string where(const Filter& filter) {
  std::string sql = " WHERE coalesce(?1, ?2, ?3, ?4) IS NOT NULL";
  sql += filter.status ? " AND m.status = ?1" : "";
  sql += filter.recipient ? " AND m.recipient_id = ?2" : "";
  sql += filter.created_before.empty() ? "" : " AND m.created_at < ?3";
  sql += filter.message_ids.empty() ? "" : " AND m.message_id = ?4";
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

// Calls `run(message_id)` once, or for each id that the filter names.
template <class Run>
Result<void> for_each_id(const Filter& filter, Run&& run) {
  if (filter.message_ids.empty()) {
    return run(std::string());
  }
  for (const std::string& message_id : filter.message_ids) {
    PEERCORE_RETURN_IF_ERROR(run(message_id));
  }
  return {};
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

bool SqliteQueueStore::reaches_scheduled(const Filter& filter) const noexcept {
  return extras_.scheduled && (!filter.status || *filter.status == queue::kScheduled);
}

Result<void> SqliteQueueStore::delete_message(std::int64_t row) {
  if (!leaves_orphans()) {
    PEERCORE_RETURN_IF_ERROR(
        statement("DELETE FROM delivery_attempts WHERE message_id = (SELECT message_id FROM messages WHERE id = ?)")
            .run(row));
    PEERCORE_RETURN_IF_ERROR(drop_lease(row));
  }
  return done(statement("DELETE FROM messages WHERE id = ?").run(row));
}

// Deletes the rows `m` of the table that `clauses` select, and adds them to `deleted`.
// The last two parameters of `clauses` are the cursor and the limit of `slice`.
template <class... Values>
Result<void> SqliteQueueStore::delete_rows(Table table, Deleted& deleted, queue::RowSlice slice,
                                           const std::string& clauses, const Values&... values) {
  std::vector<std::int64_t> rows;
  std::int64_t bytes = 0;
  const auto note = [&](Statement& row) {
    deleted.last_row = rows.emplace_back(row.integer(0));
    ++deleted.total;
    deleted.pending += row.integer(1);
    deleted.delivered += row.integer(2);
    bytes += row.integer(3);
    if (rows.size() == slice.limit || bytes >= kMaxSliceBytes) {
      deleted.more = true;
      row.stop();
    }
  };
  std::string select =
      "SELECT id, status = 'pending', status <> 'pending' AND delivered_at IS NOT NULL, "
      "length(CAST(payload AS BLOB)) FROM ";
  select += table == Table::messages ? "messages m" : kScheduledRows;
  PEERCORE_RETURN_IF_ERROR(
      statement(select + clauses).for_each(note, values..., slice.after_row, sql_limit(slice.limit)));
  for (const std::int64_t row : rows) {
    PEERCORE_RETURN_IF_ERROR(table == Table::messages ? delete_message(row) : drop_scheduled(row));
  }
  return {};
}

// ---- ageing

Result<std::vector<queue::ExpiredMessage>> SqliteQueueStore::expired(const queue::ExpiryPosition& after,
                                                                     std::string_view now, std::size_t limit) {
  std::vector<queue::ExpiredMessage> found;
  const auto note = [&](Statement& row) { found.push_back({dropped_state(row), row.text(3), row.text(4)}); };
  PEERCORE_RETURN_IF_ERROR(
      statement("SELECT id, recipient_id, length(CAST(payload AS BLOB)), message_id, expires_at FROM messages "
                "WHERE expires_at BETWEEN ?1 AND ?3 AND (expires_at > ?1 OR id > ?2) AND status = 'pending' "
                "ORDER BY expires_at, id LIMIT ?4")
          .for_each(note, after.expires_at, after.row, now, sql_limit(limit)));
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
Result<Deleted> SqliteQueueStore::delete_outdated(const queue::Cutoffs& cutoffs, queue::RowSlice slice) {
  const std::string failed_at = extras_.failed_at ? "failed_at, created_at" : "created_at";
  const std::string clauses =
      " WHERE id > ?3 AND CASE status WHEN 'delivered' THEN delivered_at < ?2 WHEN 'pending' THEN expires_at < ?1 "
      "WHEN 'failed' THEN coalesce(delivered_at, " +
      (cutoffs.keep_failed ? "NULL" : failed_at) + ") < ?2 END ORDER BY id LIMIT ?4";
  Deleted deleted;
  const auto ran = delete_rows(Table::messages, deleted, slice, clauses, cutoffs.expired_before, cutoffs.ended_before);
  return ran ? Result<Deleted>(deleted) : ran.error();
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
  const bool only_recipient =
      filter.recipient && !filter.status && filter.created_before.empty() && filter.message_ids.empty();
  sql += (only_recipient ? kPageOfRecipient : where(filter)) + " AND m.id > ?5 ORDER BY m.id LIMIT ?6";
  std::vector<queue::Record> found;
  const auto read = [&](const std::string& query) {
    return for_each_id(filter, [&](const std::string& message_id) {
      return done(statement(query).for_each(append_to(found), filter.status, filter.recipient, filter.created_before,
                                            message_id, after_row, sql_limit(limit)));
    });
  };
  auto ran = read(sql);
  if (ran && reaches_scheduled(filter)) {
    ran =
        read(std::string("SELECT * FROM ") + kScheduledRows + where(filter) + " AND m.id > ?5 ORDER BY m.id LIMIT ?6");
  }
  if (!filter.message_ids.empty() || reaches_scheduled(filter)) {  // the rows come from several queries
    std::sort(found.begin(), found.end(), [](const queue::Record& left, const queue::Record& right) {
      return left.front().integer < right.front().integer;
    });
    found.resize(std::min(found.size(), limit));
  }
  return ran ? Result<std::vector<queue::Record>>(std::move(found)) : ran.error();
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

Result<std::vector<std::pair<std::string, std::int64_t>>> SqliteQueueStore::count(const Filter& filter) {
  std::vector<std::pair<std::string, std::int64_t>> counts;
  std::string sql = "SELECT m.status, count(*) FROM messages m" + where(filter) + " GROUP BY m.status";
  if (reaches_scheduled(filter)) {
    sql += std::string(" UNION ALL SELECT m.status, count(*) FROM ") + kScheduledRows + where(filter) + " GROUP BY 1";
  }
  const auto ran = for_each_id(filter, [&](const std::string& message_id) {
    return done(statement(sql).for_each(
        [&](Statement& row) {
          const std::string status = row.text(0);
          const auto known =
              std::find_if(counts.begin(), counts.end(), [&](const auto& entry) { return entry.first == status; });
          if (known != counts.end()) {
            known->second += row.integer(1);
          } else {
            counts.emplace_back(status, row.integer(1));
          }
        },
        filter.status, filter.recipient, filter.created_before, message_id));
  });
  return ran ? Result<std::vector<std::pair<std::string, std::int64_t>>>(std::move(counts)) : ran.error();
}

Result<Deleted> SqliteQueueStore::erase(const Filter& filter, queue::RowSlice slice) {
  // Other purges read many rows anyway. They may be making room on a full disk, which the index would take.
  if (filter.recipient || !filter.message_ids.empty()) {
    PEERCORE_RETURN_IF_ERROR(want_index_if_many_attempts());
  }
  Deleted deleted;
  // The cursor belongs to `messages`. It stays where it is until the scheduled messages are gone.
  if (reaches_scheduled(filter)) {
    PEERCORE_RETURN_IF_ERROR(erase_from(Table::scheduled, filter, {slice.limit, kFirstRow}, deleted));
  }
  PEERCORE_RETURN_IF_ERROR(erase_from(Table::messages, filter, slice, deleted));
  return deleted;
}

Result<void> SqliteQueueStore::erase_from(Table table, const Filter& filter, queue::RowSlice slice, Deleted& deleted) {
  const std::string clauses = where(filter) + " AND m.id > ?5 ORDER BY m.id LIMIT ?6";
  return for_each_id(filter, [&](const std::string& message_id) -> Result<void> {
    const bool is_slice_full =
        deleted.more || (deleted.total > 0 && std::cmp_greater_equal(deleted.total, slice.limit));
    if (is_slice_full) {
      // The remaining ids may be in any row, so the cursor must not advance.
      deleted.more = true;
      deleted.last_row = slice.after_row;
      return {};
    }
    return delete_rows(table, deleted, slice, clauses, filter.status, filter.recipient, filter.created_before,
                       message_id);
  });
}

Result<std::int64_t> SqliteQueueStore::revive(const Filter& filter, std::string_view expires_at,
                                              std::string_view due_at) {
  std::string sql = "UPDATE messages SET status = 'pending', retry_count = 0, next_retry_at = ?6, ";
  sql += extras_.failed_at ? "failed_at = NULL, " : "";
  sql +=
      "delivered_at = NULL, error_message = NULL, expires_at = CASE WHEN expires_at < ?5 THEN ?5 ELSE expires_at END "
      "WHERE id IN (SELECT m.id FROM messages m" +
      where(filter) + " AND m.status = 'failed')";
  first_pending_.reset();
  std::int64_t revived = 0;
  const auto ran = for_each_id(filter, [&](const std::string& message_id) {
    const auto updated =
        statement(sql).run(filter.status, filter.recipient, filter.created_before, message_id, expires_at, due_at);
    revived += updated ? updated.value() : 0;
    return done(updated);
  });
  return ran ? Result<std::int64_t>(revived) : ran.error();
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
  std::string select = "SELECT count(*), ";
  select += with_bytes ? "coalesce(sum(length(CAST(payload AS BLOB))), 0)" : "0";
  const char* condition = recipient ? "recipient_id = ?1" : "?1 IS NULL";
  std::string sql = select + " FROM messages WHERE status = 'pending' AND " + condition;
  if (extras_.scheduled) {
    sql += " UNION ALL " + select + " FROM peercore_scheduled WHERE " + condition;
  }
  Usage usage;
  const auto add = [&](Statement& row) {
    usage.rows += static_cast<std::size_t>(row.integer(0));
    usage.bytes += static_cast<std::size_t>(row.integer(1));
  };
  PEERCORE_RETURN_IF_ERROR(statement(sql).for_each(add, recipient));
  return usage;
}

Result<std::optional<MessageState>> SqliteQueueStore::drop_oldest(std::string_view recipient, std::string_view now) {
  if (recipient.empty()) {
    const std::int64_t from = std::exchange(first_pending_, std::nullopt).value_or(kFirstRow);
    PEERCORE_RETURN_IF_ERROR(
        statement("SELECT id FROM messages WHERE id >= ? AND status = 'pending' ORDER BY id LIMIT 1")
            .for_each([&](Statement& row) { first_pending_ = row.integer(0); }, from));
  }
  std::string sql =
      "SELECT id, recipient_id, length(CAST(payload AS BLOB)) FROM messages m WHERE status = 'pending' AND ?2 <> ''";
  sql += recipient.empty() ? " AND ?1 = ''" : " AND recipient_id = ?1";
  if (extras_.leases) {
    sql += " AND NOT EXISTS (SELECT 1 FROM peercore_leases l WHERE l.message = m.id AND l.until > ?2)";
  }
  std::optional<MessageState> oldest;
  const auto found = statement(sql + " AND id >= ?3 ORDER BY id LIMIT 1")
                         .for_each([&](Statement& row) { oldest = dropped_state(row); }, recipient, now,
                                   first_pending_.value_or(kFirstRow));
  if (found && extras_.scheduled) {
    std::optional<MessageState> scheduled;
    sql =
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
  if (!found || !oldest) {
    return found ? Result<std::optional<MessageState>>(std::nullopt) : found.error();
  }
  const auto deleted = delete_message(oldest->row);
  return deleted ? Result<std::optional<MessageState>>(std::move(oldest)) : deleted.error();
}

Result<std::vector<MessageState>> SqliteQueueStore::drop_expired(std::string_view since, std::string_view now,
                                                                 std::size_t limit) {
  std::vector<MessageState> expired;
  PEERCORE_RETURN_IF_ERROR(
      statement("SELECT id, recipient_id, length(CAST(payload AS BLOB)) FROM messages WHERE expires_at >= ?1 "
                "AND expires_at < ?2 AND status = 'pending' ORDER BY expires_at LIMIT ?3")
          .for_each([&](Statement& row) { expired.push_back(dropped_state(row)); }, since, now, sql_limit(limit)));
  for (const MessageState& each : expired) {
    PEERCORE_RETURN_IF_ERROR(delete_message(each.row));
  }
  return expired;
}

}  // namespace peercore::storage
