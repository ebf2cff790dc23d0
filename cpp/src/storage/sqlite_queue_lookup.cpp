// How SqliteQueueStore finds the rows that a call is about, without reading the others.
#include <algorithm>
#include <limits>
#include <utility>

#include "peercore/storage/sqlite_queue_store.hpp"

namespace peercore::storage {

using queue::Filter;
using queue::RawValue;
using queue::RowSlice;
using queue::Selection;

namespace {

// Candidates that are looked up at a time. A slice may end after the first few of them.
constexpr std::size_t kMaxCandidates = 4096;
// A walk through a table ends after this many pages.
constexpr std::uint32_t kMaxWalkedPages = 64;
// It has paid if the other rows took at most this many pages for each row that it has found.
constexpr std::size_t kPagesPerCandidate = 8;

RawValue raw_text(std::string text) { return {RawValue::Kind::text, 0, 0.0, std::move(text)}; }

// Keeps the lowest `limit` of the row ids that it is offered.
class LowestRows {
 public:
  explicit LowestRows(std::size_t limit) noexcept : limit_(limit) {}

  // False if it has enough lower ones.
  bool offer(std::int64_t row) {
    if (rows_.size() == limit_) {
      if (row > rows_.front()) {
        return false;
      }
      std::ranges::pop_heap(rows_);
      rows_.pop_back();
    }
    rows_.push_back(row);
    std::ranges::push_heap(rows_);
    return true;
  }

  [[nodiscard]] std::vector<std::int64_t> take_sorted() {
    std::ranges::sort_heap(rows_);
    return std::exchange(rows_, {});
  }

 private:
  std::size_t limit_;
  std::vector<std::int64_t> rows_;  // a heap, with the highest first
};

}  // namespace

// ---- the rows of a filter

bool SqliteQueueStore::reaches_scheduled(const Filter& filter) const noexcept {
  return extras_.scheduled && (!filter.status || *filter.status == queue::kScheduled);
}

Result<void> SqliteQueueStore::for_each_candidate(const Filter& filter, RowSlice slice, const Visitor& visit) {
  slice.limit = std::min(slice.limit, kMaxCandidates);
  for (bool is_last = slice.limit == 0; !is_last;) {
    const auto found =
        filter.message_ids.empty() ? candidates(filter, slice) : candidates_by_id(filter, slice.after_row);
    if (!found) {
      return found.error();
    }
    for (const StoredRow row : found.value().rows) {
      if (const auto goes_on = visit(row); !goes_on || !goes_on.value()) {
        return goes_on ? Result<void>() : goes_on.error();
      }
      slice.after_row = row.id;
    }
    is_last = found.value().is_last;
    slice.limit = std::min(2 * slice.limit, kMaxCandidates);  // the visitor has rejected some
  }
  return {};
}

Result<SqliteQueueStore::Candidates> SqliteQueueStore::candidates_by_id(const Filter& filter, std::int64_t after_row) {
  Candidates found{{}, true};
  const auto look_up = [&](Table table, const char* sql, const std::string& message_id) {
    return statement(sql).for_each([&](Statement& row) { found.rows.push_back({row.integer(0), table}); }, message_id,
                                   after_row);
  };
  for (const std::string& message_id : filter.message_ids) {
    PEERCORE_RETURN_IF_ERROR(
        look_up(Table::messages, "SELECT id FROM messages WHERE message_id = ? AND +id > ?", message_id));
    if (reaches_scheduled(filter)) {
      PEERCORE_RETURN_IF_ERROR(
          look_up(Table::scheduled, "SELECT id FROM peercore_scheduled WHERE message_id = ? AND +id > ?", message_id));
    }
  }
  const auto key = [](const StoredRow& row) { return std::pair(row.id, row.table); };
  std::ranges::sort(found.rows, {}, key);
  found.rows.erase(std::ranges::unique(found.rows, {}, key).begin(), found.rows.end());
  return found;
}

// The two tables take their row ids from one sequence. Their rows can be merged as far as both have been looked at.
Result<SqliteQueueStore::Candidates> SqliteQueueStore::candidates(const Filter& filter, RowSlice slice) {
  auto queued = candidates_in(Table::messages, filter, slice);
  if (!queued || !reaches_scheduled(filter)) {
    return queued;
  }
  auto scheduled = candidates_in(Table::scheduled, filter, slice);
  if (!scheduled) {
    return scheduled;
  }
  Candidates merged{{}, true};
  std::int64_t last_row = std::numeric_limits<std::int64_t>::max();
  for (const Candidates* const part : {&queued.value(), &scheduled.value()}) {
    merged.rows.insert(merged.rows.end(), part->rows.begin(), part->rows.end());
    if (!part->is_last) {
      merged.is_last = false;
      last_row = std::min(last_row, part->rows.back().id);
    }
  }
  std::erase_if(merged.rows, [last_row](const StoredRow& row) { return row.id > last_row; });
  std::ranges::sort(merged.rows, {}, &StoredRow::id);
  return merged;
}

Result<SqliteQueueStore::Candidates> SqliteQueueStore::candidates_in(Table table, const Filter& filter,
                                                                     RowSlice slice) {
  if (!filter.recipient) {
    auto walked = walk(table, table == Table::messages ? filter.status : std::nullopt, slice);
    if (!walked) {
      return walked.error();
    }
    if (walked.value()) {
      return *std::move(walked).value();
    }
  }
  if (table == Table::messages) {
    return candidates_by_index(filter, slice);
  }
  Candidates found;
  // Each plus keeps SQLite from walking through the table, which has the order.
  PEERCORE_RETURN_IF_ERROR(
      statement("SELECT id FROM peercore_scheduled WHERE recipient_id = ? AND +id > ? ORDER BY +id LIMIT ?")
          .for_each([&](Statement& row) { found.rows.push_back({row.integer(0), table}); }, filter.recipient,
                    slice.after_row, sql_limit(slice.limit)));
  found.is_last = found.rows.size() < slice.limit;
  return found;
}

// No index begins with the status, and `candidates_by_index` has to visit every recipient. Where most rows have the
// status, as in the pages of an export, it is cheaper to go through the table. Returns nothing if they do not.
Result<std::optional<SqliteQueueStore::Candidates>> SqliteQueueStore::walk(Table table,
                                                                           const std::optional<std::string>& status,
                                                                           RowSlice slice) {
  Candidates found{{}, true};
  const std::uint32_t first_page = database_->pages_read();
  std::uint32_t last_page = first_page;
  std::size_t pages_passed = 0;
  const auto look_at = [&](Statement& row) {
    const std::uint32_t pages = database_->pages_read();
    if (row.integer(1) != 0) {
      found.rows.push_back({row.integer(0), table});
    } else {
      pages_passed += pages - last_page;
    }
    last_page = pages;
    if (found.rows.size() == slice.limit || pages - first_page >= kMaxWalkedPages) {
      found.is_last = false;
      row.stop();
    }
  };
  const char* const sql = table == Table::scheduled
                              ? "SELECT id, ?1 IS NULL FROM peercore_scheduled WHERE id > ?2 ORDER BY id"
                          : status ? "SELECT id, status = ?1 FROM messages WHERE id > ?2 ORDER BY id"
                                   : "SELECT id, ?1 IS NULL FROM messages WHERE id > ?2 ORDER BY id";
  PEERCORE_RETURN_IF_ERROR(statement(sql).for_each(look_at, status, slice.after_row));
  const bool has_paid = found.is_last || found.rows.size() == slice.limit ||
                        (!found.rows.empty() && pages_passed <= kPagesPerCandidate * found.rows.size());
  return has_paid ? std::optional(std::move(found)) : std::nullopt;
}

// The filter has a recipient, a status, or both. v1.2's index has the rows in order only within each pair of the two,
// so this takes the first rows of each pair that matches.
Result<SqliteQueueStore::Candidates> SqliteQueueStore::candidates_by_index(const Filter& filter, RowSlice slice) {
  LowestRows lowest(slice.limit);
  const auto offer = [&](Statement& row) {
    if (!lowest.offer(row.integer(0))) {
      row.stop();
    }
  };
  // `other` stands for the one of the two that the filter lacks.
  const auto offer_pair = [&](const RawValue& other) {
    return statement(
               "SELECT id FROM messages INDEXED BY idx_recipient_status "
               "WHERE recipient_id IS coalesce(?1, ?3) AND status IS coalesce(?2, ?3) AND id > ?4 ORDER BY id")
        .for_each(offer, filter.recipient, filter.status, other, slice.after_row);
  };
  PEERCORE_RETURN_IF_ERROR(offer_pair({}));
  if (!filter.recipient || !filter.status) {
    Statement& next = statement(filter.recipient ? "SELECT status FROM messages INDEXED BY idx_recipient_status "
                                                   "WHERE recipient_id = ?1 AND status > ?2 ORDER BY status LIMIT 1"
                                                 : "SELECT recipient_id FROM messages INDEXED BY idx_recipient_status "
                                                   "WHERE recipient_id > ?2 ORDER BY recipient_id LIMIT 1");
    // In a column of text, only NULL comes before the empty one.
    for (std::optional<RawValue> other = raw_text(""); other;) {
      const RawValue current = *std::exchange(other, std::nullopt);
      PEERCORE_RETURN_IF_ERROR(offer_pair(current));
      PEERCORE_RETURN_IF_ERROR(next.for_each([&](Statement& row) { other = row.raw(0); }, filter.recipient, current));
    }
  }
  Candidates found;
  for (const std::int64_t row : lowest.take_sorted()) {
    found.rows.push_back({row});
  }
  found.is_last = found.rows.size() < slice.limit;
  return found;
}

// ---- a recipient's due rows

// Within each priority, the index has the messages by due time, so the postponed ones come last and are never reached.
Result<std::vector<std::int64_t>> SqliteQueueStore::first_due_rows(const Selection& selection) {
  std::vector<std::int64_t> rows;
  std::optional<RawValue> last;
  while (rows.size() < selection.limit) {
    std::string sql =
        "SELECT priority, next_retry_at IS NULL OR next_retry_at <= ?3 FROM messages INDEXED BY idx_peercore_retries "
        "WHERE status = 'pending' AND recipient_id = ?1";
    if (last) {
      sql += last->kind == RawValue::Kind::null ? " AND priority IS NOT NULL" : " AND priority > ?2";
    }
    std::optional<RawValue> priority;
    bool has_due = false;
    const auto note = [&](Statement& row) {
      priority = row.raw(0);
      has_due = row.integer(1) != 0;
    };
    PEERCORE_RETURN_IF_ERROR(statement(sql + " ORDER BY priority, next_retry_at LIMIT 1")
                                 .for_each(note, selection.recipient, last, selection.due_at));
    if (!priority) {
      break;
    }
    if (has_due) {
      PEERCORE_RETURN_IF_ERROR(add_due_rows(selection, *priority, rows));
    }
    last = std::move(priority);
  }
  return rows;
}

// Takes the oldest among the first messages that were never tried and the retries that have been due for longest.
Result<void> SqliteQueueStore::add_due_rows(const Selection& selection, const RawValue& priority,
                                            std::vector<std::int64_t>& rows) {
  const std::size_t room = selection.limit - rows.size();
  const std::string select = selected("SELECT m.created_at, m.id FROM messages m INDEXED BY idx_peercore_retries") +
                             " AND m.recipient_id = ?1 AND m.priority IS ?6 AND m.next_retry_at ";
  std::vector<std::pair<std::string, std::int64_t>> by_age;
  for (const char* const kind : {"IS NULL", "<= ?3"}) {
    PEERCORE_RETURN_IF_ERROR(statement(select + kind + " ORDER BY m.next_retry_at, m.created_at, m.id LIMIT ?5")
                                 .for_each([&](Statement& row) { by_age.emplace_back(row.text(0), row.integer(1)); },
                                           selection.recipient, selection.not_expired_at, selection.due_at,
                                           selection.not_leased_at, sql_limit(room), priority));
  }
  std::ranges::sort(by_age);
  by_age.resize(std::min(by_age.size(), room));
  for (const auto& each : by_age) {
    rows.push_back(each.second);
  }
  return {};
}

}  // namespace peercore::storage
