#include "peercore/storage/sqlite_queue_store.hpp"

#include <algorithm>
#include <limits>
#include <utility>

#include "peercore/queue/timestamp.hpp"
#include "peercore/wire/json/value.hpp"

namespace peercore::storage {

using queue::Lease;
using queue::Message;
using queue::MessageState;
using queue::Selection;

namespace {

constexpr const char* kColumns =
    "m.id, m.message_id, m.sender_id, m.recipient_id, m.message_type, m.payload, m.priority, m.created_at, "
    "m.expires_at, m.next_retry_at, m.status, m.retry_count, m.max_retries";
// A scheduled message, in the order of kColumns.
constexpr const char* kSelectScheduled =
    "SELECT id, message_id, sender_id, recipient_id, message_type, payload, priority, created_at, expires_at, due_at, "
    "'pending', 0, max_retries FROM peercore_scheduled";
constexpr const char* kOrder = " ORDER BY m.priority, m.created_at, m.id";
constexpr const char* kIsLiveAndDue =
    "(?2 = '' OR m.expires_at IS NULL OR m.expires_at > ?2) AND "
    "(?3 = '' OR m.next_retry_at IS NULL OR m.next_retry_at <= ?3)";

// Steps of SQLite's virtual machine beyond which a query is worth an index: a few thousand rows gone through.
constexpr int kManySteps = 100'000;
// The same for a claim, which goes through a recipient's whole backlog for every few messages: about a hundred rows.
constexpr int kManyStepsForClaim = 3'000;
// The same for a claim that ends after this many bytes, since going through a row means reading its payload.
constexpr std::size_t kManyBytesForClaim = 256 << 10U;
// The same in pages that a query, or a claim, has read for rows that it does not return.
constexpr std::size_t kManyPages = 512;
constexpr std::size_t kManyPagesForClaim = 64;
constexpr std::size_t kUsualPageBytes = 4096;
// So many postponed or expired rows before a recipient's first message, or so many bytes of them, cost as much as the
// rest of a claim.
constexpr std::size_t kManyRowsInTheWay = 100;
constexpr std::size_t kManyBytesInTheWay = 1 << 20U;
// Attempts beyond which they are worth an index. A sweep of this many takes about as long as a commit.
constexpr std::int64_t kManyAttempts = 1000;

// SQLite rewrites a whole row whose length changes, and otherwise only the pages that differ. A delivery adds 34 bytes:
// `delivered_at`, and two letters of `status`. So a row with a larger payload than this has as many bytes of padding,
// which the delivery removes.
constexpr std::size_t kMaxUnpaddedBytes = 8192;

queue::Status status_of(const std::string& text) noexcept {
  if (text == "pending") {
    return queue::Status::pending;
  }
  if (text == "delivered") {
    return queue::Status::delivered;
  }
  return text == "failed" ? queue::Status::failed : queue::Status::other;
}

bool is_time(const std::optional<std::string>& text) { return !text || queue::parse_instant(*text).has_value(); }

// Checking a payload of many numbers takes a tenth of its webhook's time, so that is skipped from `first_own_row` on.
Message message_of(const Statement& row, std::optional<std::int64_t> first_own_row = {}) {
  Message message;
  message.row = row.integer(0);
  message.message_id = row.text(1);
  message.sender_id = row.text(2);
  message.recipient_id = row.text(3);
  message.message_type = row.text(4);
  message.payload = row.text(5);
  message.priority = row.optional_scalar(6);
  message.created_at = row.optional_text(7);
  message.expires_at = row.optional_text(8);
  message.next_retry_at = row.optional_text(9);
  message.status = status_of(row.text(10));
  message.retry_count = row.integer(11);
  message.max_retries = row.optional_scalar(12);
  const bool is_own = first_own_row && message.row >= *first_own_row;
  message.readable = (is_own || wire::json::is_json(message.payload)) && is_time(message.created_at) &&
                     is_time(message.expires_at) && is_time(message.next_retry_at);
  return message;
}

// The messages that a list has taken so far.
struct Taken {
  std::vector<Message> messages;
  std::size_t bytes = 0;

  void add(Message message) {
    bytes += message.payload.size();
    messages.push_back(std::move(message));
  }
  [[nodiscard]] bool is_full(const Selection& selection) const noexcept {
    return messages.size() >= selection.limit || bytes >= selection.byte_limit || is_blocked(selection);
  }
  [[nodiscard]] bool is_blocked(const Selection& selection) const noexcept {
    return !selection.blocked_after.empty() && !messages.empty() && messages.back().readable &&
           messages.back().next_retry_at > selection.blocked_after;
  }
};

// Turns a query for row ids into one for their messages, so that no payloads are sorted. A CROSS JOIN keeps the order
// of its left side.
std::string with_columns(const std::string& ids) {
  return std::string("SELECT ") + kColumns + " FROM (" + ids + ") AS chosen CROSS JOIN messages m ON m.id = chosen.id";
}

}  // namespace

// ---- the schema's parts

Result<void> SqliteQueueStore::begin() {
  wants_attempts_index_ = false;
  std::int64_t version = 0;
  PEERCORE_RETURN_IF_ERROR(
      statement("PRAGMA schema_version").for_each([&](Statement& row) { version = row.integer(0); }));
  if (version != schema_version_) {
    const auto extras = find_extras(*database_);
    if (!extras) {
      return extras.error();
    }
    extras_ = extras.value();
    schema_version_ = version;
    payload_bytes_.clear();  // after a rollback, or in a table that was rebuilt, a row id can be given out again
  }
  return {};
}

Result<void> SqliteQueueStore::need_failed_at() {
  if (extras_.failed_at) {
    return {};
  }
  auto added = add_failed_at(*database_);
  extras_.failed_at = added.ok();
  return added;
}

Result<bool> SqliteQueueStore::prepare_padding(std::string_view payload) {
  if (payload.size() <= kMaxUnpaddedBytes) {
    return false;
  }
  if (!extras_.padding) {
    PEERCORE_RETURN_IF_ERROR(add_padding(*database_));
    extras_.padding = true;
  }
  return true;
}

Result<void> SqliteQueueStore::need_leases() {
  if (extras_.leases) {
    return {};
  }
  auto added = add_leases(*database_);
  extras_.leases = added.ok();
  return added;
}

bool SqliteQueueStore::wants_index(LazyIndex index) const noexcept {
  switch (index) {
    case LazyIndex::pending:
      return wants_pending_index_ && !extras_.pending_index;
    case LazyIndex::attempts:
      return wants_attempts_index_ && !extras_.attempts_index;
    case LazyIndex::retries:
      return wants_retries_index_ && !extras_.retries_index;
  }
  std::unreachable();
}

Result<void> SqliteQueueStore::add_index(LazyIndex index) {
  const auto add = [this](auto create, bool& exists) {
    auto added = create(*database_);
    exists = added.ok();
    return added;
  };
  switch (index) {
    case LazyIndex::pending:
      return add(add_pending_index, extras_.pending_index);
    case LazyIndex::attempts:
      return add(add_attempts_index, extras_.attempts_index);
    case LazyIndex::retries:
      return add(add_retries_index, extras_.retries_index);
  }
  std::unreachable();
}

bool SqliteQueueStore::has_read_others(std::uint32_t since, std::size_t many,
                                       std::span<const Message> found) const noexcept {
  std::size_t own = 0;
  for (const Message& message : found) {
    own += 2 * (1 + (message.payload.size() / kUsualPageBytes));  // once to choose it, and once to return it
  }
  return database_->pages_read() - since > own + many;
}

void SqliteQueueStore::want_index_if_many_steps(Statement& query, int many_steps) noexcept {
  wants_pending_index_ = wants_pending_index_ || query.take_steps() > many_steps;
}

void SqliteQueueStore::want_index_if_many_bytes(const Selection& selection, std::size_t bytes) noexcept {
  wants_pending_index_ = wants_pending_index_ || (selection.is_claim && bytes >= kManyBytesForClaim);
}

Result<void> SqliteQueueStore::want_index_if_many_attempts() {
  if (extras_.attempts_index || wants_attempts_index_) {
    return {};
  }
  // As two sub-queries, each of them reads one end of the table.
  return done(
      statement("SELECT (SELECT max(rowid) FROM delivery_attempts) - (SELECT min(rowid) FROM delivery_attempts)")
          .for_each([&](Statement& row) { wants_attempts_index_ = row.integer(0) >= kManyAttempts; }));
}

void SqliteQueueStore::note_unreadable(const Message& message) {
  if (unreadable_.size() < kMaxNoted) {
    unreadable_.emplace_back(message.row, message.message_id);
  }
}

Statement& SqliteQueueStore::statement(const std::string& sql) {
  std::unique_ptr<Statement>& known = statements_[sql];
  if (known == nullptr) {
    known = std::make_unique<Statement>(*database_, sql);
  }
  return *known;
}

Statement& SqliteQueueStore::statement(const char* literal) {
  Statement*& known = literals_[literal];
  if (known == nullptr) {
    known = &statement(std::string(literal));
  }
  return *known;
}

// ---- single messages

Result<bool> SqliteQueueStore::insert(const queue::NewMessage& message, std::string_view created_at,
                                      std::string_view expires_at) {
  if (const auto taken = is_scheduled(message.message_id); !taken || taken.value()) {
    return taken ? Result<bool>(false) : taken;
  }
  const auto is_padded = prepare_padding(message.payload);
  if (!is_padded) {
    return is_padded.error();
  }
  const char* const sql =
      is_padded.value()
          ? "INSERT INTO messages (message_id, sender_id, recipient_id, message_type, payload, priority, created_at, "
            "expires_at, max_retries, peercore_padding) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, hex(zeroblob(17))) "
            "ON CONFLICT (message_id) DO NOTHING"
          : "INSERT INTO messages (message_id, sender_id, recipient_id, message_type, payload, priority, created_at, "
            "expires_at, max_retries) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT (message_id) DO NOTHING";
  const auto ran = statement(sql).run(message.message_id, message.sender_id, message.recipient_id, message.message_type,
                                      message.payload, message.priority, created_at, expires_at, message.max_retries);
  if (!ran || ran.value() == 0) {
    return ran ? Result<bool>(false) : ran.error();
  }
  if (!inserted_.earliest_expiry || expires_at < *inserted_.earliest_expiry) {
    inserted_.earliest_expiry = expires_at;
  }
  if (!first_own_row_) {
    const auto row = last_inserted_row();
    if (!row) {
      return row.error();
    }
    first_own_row_ = row.value();
  }
  return true;
}

Result<std::int64_t> SqliteQueueStore::last_inserted_row() {
  std::int64_t found = 0;
  const auto ran = statement("SELECT last_insert_rowid()").for_each([&](Statement& row) { found = row.integer(0); });
  return ran ? Result<std::int64_t>(found) : ran.error();
}

Result<std::string> SqliteQueueStore::last_created_at(std::string_view recipient) {
  std::string found;
  const auto ran = statement(
                       "SELECT created_at FROM messages "
                       "WHERE recipient_id = ? AND status = 'pending' ORDER BY id DESC LIMIT 1")
                       .for_each([&](Statement& row) { found = row.text(0); }, recipient);
  return ran ? Result<std::string>(std::move(found)) : ran.error();
}

Result<std::optional<Message>> SqliteQueueStore::find(std::string_view message_id) {
  std::optional<Message> found;
  const auto note = [&](Statement& row) { found = message_of(row); };
  auto ran = statement(std::string("SELECT ") + kColumns + " FROM messages m WHERE m.message_id = ?")
                 .for_each(note, message_id);
  if (found && !found->readable) {
    note_unreadable(*found);
  }
  if (ran && !found && extras_.scheduled) {  // an unreadable one is reported once it is in the queue
    ran = statement(std::string(kSelectScheduled) + " WHERE message_id = ?").for_each(note, message_id);
  }
  return ran ? Result<std::optional<Message>>(std::move(found)) : ran.error();
}

Result<std::optional<MessageState>> SqliteQueueStore::state(std::string_view message_id, bool with_bytes) {
  std::optional<MessageState> found;
  const char* const sql =
      with_bytes ? "SELECT id, status, recipient_id, retry_count, max_retries, length(CAST(payload AS BLOB)) "
                   "FROM messages WHERE message_id = ?"
                 : "SELECT id, status, recipient_id, retry_count, max_retries, 0 FROM messages WHERE message_id = ?";
  const auto ran = statement(sql).for_each(
      [&](Statement& row) {
        found = MessageState{row.integer(0), status_of(row.text(1)), row.text(2),
                             row.integer(3), row.optional_scalar(4), {}};
        found->payload_bytes = static_cast<std::size_t>(row.integer(5));
      },
      message_id);
  return ran ? Result<std::optional<MessageState>>(std::move(found)) : ran.error();
}

Result<void> SqliteQueueStore::set_delivered(std::int64_t row, std::string_view at) {
  const char* const sql = extras_.padding
                              ? "UPDATE messages SET status = 'delivered', delivered_at = ?2, peercore_padding = NULL, "
                                "error_message = CASE WHEN status <> 'pending' THEN error_message END WHERE id = ?1"
                              : "UPDATE messages SET status = 'delivered', delivered_at = ?2, "
                                "error_message = CASE WHEN status <> 'pending' THEN error_message END WHERE id = ?1";
  return done(statement(sql).run(row, at));
}

Result<bool> SqliteQueueStore::set_delivered_if_pending(std::int64_t row, std::string_view message_id,
                                                        std::string_view at) {
  const char* const sql = extras_.padding
                              ? "UPDATE messages SET status = 'delivered', delivered_at = ?3, error_message = NULL, "
                                "peercore_padding = NULL "
                                "WHERE id = ?1 AND message_id = ?2 AND status = 'pending'"
                              : "UPDATE messages SET status = 'delivered', delivered_at = ?3, error_message = NULL "
                                "WHERE id = ?1 AND message_id = ?2 AND status = 'pending'";
  const auto updated = statement(sql).run(row, message_id, at);
  return updated ? Result<bool>(updated.value() > 0) : updated.error();
}

Result<void> SqliteQueueStore::set_retry(std::int64_t row, std::int64_t retry_count, std::string_view next_retry_at) {
  return done(statement("UPDATE messages SET retry_count = ?2, next_retry_at = ?3 WHERE id = ?1")
                  .run(row, retry_count, next_retry_at));
}

Result<void> SqliteQueueStore::set_failed(std::int64_t row, std::string_view error, std::string_view at) {
  PEERCORE_RETURN_IF_ERROR(need_failed_at());
  return done(statement("UPDATE messages SET status = 'failed', error_message = ?2, failed_at = ?3 WHERE id = ?1")
                  .run(row, error, at));
}

Result<std::string> SqliteQueueStore::stored_error(std::int64_t row) {
  std::string found;
  const auto ran = statement("SELECT error_message FROM messages WHERE id = ?")
                       .for_each([&](Statement& found_row) { found = found_row.text(0); }, row);
  return ran ? Result<std::string>(std::move(found)) : ran.error();
}

Result<void> SqliteQueueStore::set_error(std::int64_t row, std::string_view error) {
  return done(statement("UPDATE messages SET error_message = ?2 WHERE id = ?1").run(row, error));
}

Result<void> SqliteQueueStore::add_attempt(std::string_view message_id, std::string_view at, std::string_view error) {
  PEERCORE_RETURN_IF_ERROR(want_index_if_many_attempts());
  return done(statement("INSERT INTO delivery_attempts (message_id, attempted_at, success, error_message) "
                        "VALUES (?, ?, 0, ?)")
                  .run(message_id, at, error));
}

Result<std::vector<queue::Attempt>> SqliteQueueStore::attempts(std::string_view message_id) {
  PEERCORE_RETURN_IF_ERROR(want_index_if_many_attempts());
  std::vector<queue::Attempt> found;
  const auto ran =
      statement("SELECT attempted_at, success, error_message FROM delivery_attempts WHERE message_id = ? ORDER BY id")
          .for_each(
              [&](Statement& row) {
                found.push_back({row.optional_text(0), row.optional_integer(1), row.optional_text(2)});
              },
              message_id);
  return ran ? Result<std::vector<queue::Attempt>>(std::move(found)) : ran.error();
}

// ---- lists

std::string SqliteQueueStore::is_unleased() const {
  return extras_.leases
             ? "(?4 = '' OR NOT EXISTS (SELECT 1 FROM peercore_leases l WHERE l.message = m.id AND l.until > ?4))"
             : "?4 IS NOT NULL";
}

// Parameters: ?1 recipient, ?2 not_expired_at, ?3 due_at, ?4 not_leased_at, ?5 limit.
std::string SqliteQueueStore::selected(const std::string& from) const {
  return from + " WHERE m.status = 'pending' AND " + kIsLiveAndDue + " AND " + is_unleased();
}

// The index has every column by which pending rows are selected and sorted.
std::string SqliteQueueStore::table_to_sort() const {
  return extras_.retries_index ? "messages m INDEXED BY idx_peercore_retries" : "messages m";
}

std::optional<Message> SqliteQueueStore::listed(const Statement& row, const Selection& selection) {
  Message message = message_of(row, selection.is_claim ? first_own_row_ : std::nullopt);
  if (!message.readable) {
    note_unreadable(message);
  }
  return message.readable || selection.with_unreadable ? std::optional(std::move(message)) : std::nullopt;
}

Result<std::optional<Message>> SqliteQueueStore::read_message(std::int64_t row, const Selection& selection) {
  std::optional<Message> found;
  PEERCORE_RETURN_IF_ERROR(statement(std::string("SELECT ") + kColumns + " FROM messages m WHERE m.id = ?")
                               .for_each([&](Statement& stored) { found = listed(stored, selection); }, row));
  return found;
}

Result<std::vector<Message>> SqliteQueueStore::list(Statement& query, const Selection& selection) {
  // Unreadable rows do not count towards the limit, but SQLite's does not know them: when there are some, once more
  // with a higher one.
  for (std::size_t limit = selection.limit;; limit *= 2) {
    Taken taken;
    std::size_t rows = 0;
    const auto ran = query.for_each(
        [&](Statement& row) {
          ++rows;
          if (auto message = listed(row, selection)) {
            taken.add(*std::move(message));
          }
          if (taken.is_full(selection)) {
            row.stop();
          }
        },
        selection.recipient, selection.not_expired_at, selection.due_at, selection.not_leased_at, sql_limit(limit));
    if (!ran) {
      return ran.error();
    }
    want_index_if_many_steps(query, selection.is_claim ? kManyStepsForClaim : kManySteps);
    want_index_if_many_bytes(selection, taken.is_full(selection) ? taken.bytes : 0);
    if (taken.is_full(selection) || rows < limit || sql_limit(limit) < 0) {
      return std::move(taken.messages);
    }
  }
}

const SqliteQueueStore::PendingQueries& SqliteQueueStore::pending_queries() {
  PendingQueries& queries = pending_queries_.at(extras_.leases ? 1 : 0);
  if (queries.sorted == nullptr) {
    const std::string select = std::string("SELECT ") + kColumns;
    const std::string first_of_recipient = std::string(" AND m.recipient_id = ?1") + kOrder + " LIMIT ?5";
    // It returns the rows that are in the way too, so that they can be counted.
    queries.by_index = &statement(select + ", " + kIsLiveAndDue + " FROM messages m INDEXED BY idx_peercore_pending " +
                                  "WHERE m.status = 'pending' AND m.recipient_id = ?1 AND " + is_unleased() + kOrder);
    queries.by_row = &statement(selected(select + " FROM messages m") + " AND m.recipient_id = ?1 ORDER BY m.id");
    queries.sorted = &statement(with_columns(selected("SELECT m.id FROM messages m") + first_of_recipient));
    queries.sorted_in_index = &statement(
        with_columns(selected("SELECT m.id FROM messages m INDEXED BY idx_peercore_retries") + first_of_recipient));
  }
  return queries;
}

// A recipient's rows are usually in the order of delivery already, and a sort would take most of a claim's time.
// Returns nothing if they are not, or if a value has a type that only SQLite can compare.
Result<std::optional<std::vector<Message>>> SqliteQueueStore::pending_in_row_order(const Selection& selection) {
  using SortKey = std::pair<std::int64_t, std::string>;  // priority and created_at
  std::optional<Taken> taken(std::in_place);
  std::optional<SortKey> last;
  bool has_more = false;
  const auto take = [&](Statement& row) {
    std::optional<SortKey> key;
    if (row.is_integer(6) && row.is_text(7)) {
      key.emplace(row.integer(6), row.text(7));
    }
    if (!key || key < last) {
      taken.reset();
      row.stop();
      return;
    }
    last = std::move(key);
    has_more = taken->is_full(selection);
    if (!has_more) {
      taken->add(message_of(row, first_own_row_));
      if (!taken->messages.back().readable) {
        note_unreadable(taken->messages.back());
      }
    }
  };
  Statement& query = *pending_queries().by_row;
  PEERCORE_RETURN_IF_ERROR(
      query.for_each(take, selection.recipient, selection.not_expired_at, selection.due_at, selection.not_leased_at));
  want_index_if_many_steps(query, kManyStepsForClaim);
  want_index_if_many_bytes(selection, taken && has_more ? taken->bytes : 0);
  return std::move(taken).transform([](Taken&& all) { return std::move(all.messages); });
}

Result<std::vector<Message>> SqliteQueueStore::pending_without_index(const Selection& selection) {
  if (extras_.retries_index) {
    return list(*pending_queries().sorted_in_index, selection);
  }
  if (selection.is_claim && selection.with_unreadable) {
    auto unsorted = pending_in_row_order(selection);
    if (!unsorted) {
      return unsorted.error();
    }
    if (unsorted.value()) {
      return *std::move(unsorted).value();
    }
  }
  return list(*pending_queries().sorted, selection);
}

// The index of pending messages has their order, but only a row tells whether it is expired or postponed. If many are,
// it is cheaper to sort the recipient's entries in the other index.
Result<std::vector<Message>> SqliteQueueStore::pending_by_index(const Selection& selection) {
  Taken taken;
  std::size_t rows_in_the_way = 0;
  std::size_t bytes_in_the_way = 0;
  const auto is_obstructed = [&] {
    return rows_in_the_way >= kManyRowsInTheWay || bytes_in_the_way >= kManyBytesInTheWay;
  };
  const auto take = [&](Statement& row) {
    if (row.integer(row.columns() - 1) == 0) {
      ++rows_in_the_way;
      bytes_in_the_way += row.bytes(5);
    } else if (!taken.is_full(selection)) {  // as it is from the start with a limit of 0
      if (auto message = listed(row, selection)) {
        taken.add(*std::move(message));
      }
    }
    if (taken.is_full(selection) || (extras_.retries_index && is_obstructed())) {
      row.stop();
    }
  };
  PEERCORE_RETURN_IF_ERROR(pending_queries().by_index->for_each(take, selection.recipient, selection.not_expired_at,
                                                                selection.due_at, selection.not_leased_at));
  if (extras_.retries_index && is_obstructed()) {
    return list(*pending_queries().sorted_in_index, selection);
  }
  wants_retries_index_ = wants_retries_index_ || is_obstructed();
  return std::move(taken.messages);
}

Result<std::vector<Message>> SqliteQueueStore::pending_by_due_time(const Selection& selection) {
  const auto rows = first_due_rows(selection);
  if (!rows) {
    return rows.error();
  }
  Taken taken;
  for (auto row = rows.value().begin(); row != rows.value().end() && !taken.is_full(selection); ++row) {
    auto message = read_message(*row, selection);
    if (!message) {
      return message.error();
    }
    if (message.value()) {
      taken.add(*std::move(message).value());
    }
  }
  return std::move(taken.messages);
}

Result<std::vector<Message>> SqliteQueueStore::pending(const Selection& selection) {
  if (extras_.retries_index && selection.is_claim && selection.with_unreadable && !selection.due_at.empty()) {
    return pending_by_due_time(selection);
  }
  if (extras_.pending_index) {
    return pending_by_index(selection);
  }
  const std::uint32_t pages = database_->pages_read();
  auto found = pending_without_index(selection);
  if (found && has_read_others(pages, selection.is_claim ? kManyPagesForClaim : kManyPages, found.value())) {
    wants_pending_index_ = true;
  }
  return found;
}

Result<std::vector<std::int64_t>> SqliteQueueStore::pending_rows(const Selection& selection) {
  std::vector<std::int64_t> rows;
  const std::uint32_t pages = database_->pages_read();
  PEERCORE_RETURN_IF_ERROR(
      statement(selected("SELECT m.id FROM " + table_to_sort()) + " AND m.recipient_id = ?1" + kOrder + " LIMIT ?5")
          .for_each([&](Statement& row) { rows.push_back(row.integer(0)); }, selection.recipient,
                    selection.not_expired_at, selection.due_at, selection.not_leased_at, sql_limit(selection.limit)));
  wants_retries_index_ = wants_retries_index_ || has_read_others(pages, kManyPages, {});
  return rows;
}

Result<std::vector<Message>> SqliteQueueStore::fetch(std::span<const std::int64_t> rows, const Selection& selection) {
  std::vector<Message> messages;
  const std::string sql = selected(std::string("SELECT ") + kColumns + " FROM messages m") + " AND m.id = ?1";
  for (const std::int64_t wanted : rows) {
    const auto ran = statement(sql).for_each(
        [&](Statement& row) {
          Message message = message_of(row);
          if (message.readable) {
            messages.push_back(std::move(message));
          } else {
            note_unreadable(message);
          }
        },
        wanted, selection.not_expired_at, selection.due_at, selection.not_leased_at);
    if (!ran) {
      return ran.error();
    }
  }
  return messages;
}

Result<std::vector<Message>> SqliteQueueStore::due(const Selection& selection, bool include_offline) {
  std::string ids = selected("SELECT m.id FROM " + table_to_sort());
  ids += " AND m.next_retry_at <= ?3 AND ?1 = ''";
  if (!include_offline) {
    ids += " AND m.recipient_id NOT IN (SELECT peer_id FROM peers WHERE status = 'offline' AND peer_id IS NOT NULL)";
  }
  const std::uint32_t pages = database_->pages_read();
  auto found = list(statement(with_columns(ids + kOrder + " LIMIT ?5")), selection);
  wants_retries_index_ = wants_retries_index_ || (found && has_read_others(pages, kManyPages, found.value()));
  return found;
}

Result<std::vector<Message>> SqliteQueueStore::dead(std::optional<std::string_view> recipient, std::size_t limit) {
  queue::Filter filter;
  filter.status = "failed";
  filter.recipient = recipient;
  std::vector<Message> found;
  const auto take = [&](StoredRow row) -> Result<bool> {
    auto message = read_message(row.id, {});
    if (!message) {
      return message.error();
    }
    if (message.value()) {
      found.push_back(*std::move(message).value());
    }
    return found.size() < limit;
  };
  PEERCORE_RETURN_IF_ERROR(for_each_candidate(filter, {limit, std::numeric_limits<std::int64_t>::min()}, take));
  return found;
}

// ---- scheduled messages

Result<bool> SqliteQueueStore::is_scheduled(std::string_view message_id) {
  bool found = false;
  if (extras_.scheduled) {
    PEERCORE_RETURN_IF_ERROR(statement("SELECT 1 FROM peercore_scheduled WHERE message_id = ?")
                                 .for_each([&](Statement& /*row*/) { found = true; }, message_id));
  }
  return found;
}

Result<void> SqliteQueueStore::schedule(std::string_view message_id, std::string_view due_at) {
  if (!extras_.scheduled) {
    PEERCORE_RETURN_IF_ERROR(add_scheduled(*database_));
    extras_.scheduled = true;
  }
  // If another program has rebuilt `messages` or reset its sequence, it can give out a row id for a second time.
  PEERCORE_RETURN_IF_ERROR(
      statement("INSERT INTO peercore_scheduled (id, message_id, sender_id, recipient_id, message_type, payload, "
                "priority, max_retries, created_at, expires_at, due_at) "
                "SELECT max(id, coalesce((SELECT max(id) FROM peercore_scheduled), 0) + 1), message_id, sender_id, "
                "recipient_id, message_type, payload, priority, max_retries, created_at, expires_at, ?2 "
                "FROM messages WHERE message_id = ?1")
          .run(message_id, due_at));
  return done(statement("DELETE FROM messages WHERE message_id = ?").run(message_id));
}

Result<std::optional<std::string>> SqliteQueueStore::first_scheduled() {
  std::optional<std::string> found;
  if (extras_.scheduled) {
    PEERCORE_RETURN_IF_ERROR(statement("SELECT min(due_at) FROM peercore_scheduled").for_each([&](Statement& row) {
      found = row.optional_text(0);
    }));
  }
  return found;
}

Result<std::optional<Message>> SqliteQueueStore::due_scheduled(std::optional<std::string_view> recipient,
                                                               std::string_view now) {
  std::optional<Message> found;
  if (extras_.scheduled) {
    std::string sql = kSelectScheduled;
    sql += recipient ? " WHERE recipient_id = ?1 AND due_at <= ?2" : " WHERE due_at <= ?2";
    PEERCORE_RETURN_IF_ERROR(statement(sql + " ORDER BY due_at, id LIMIT 1")
                                 .for_each([&](Statement& row) { found = message_of(row); }, recipient, now));
  }
  return found;
}

Result<std::optional<std::int64_t>> SqliteQueueStore::copy_scheduled(const Message& message) {
  const auto copied =
      statement(
          "INSERT INTO messages (message_id, created_at, expires_at, sender_id, recipient_id, message_type, "
          "payload, priority, max_retries) SELECT ?2, ?3, ?4, sender_id, recipient_id, message_type, payload, "
          "priority, max_retries FROM peercore_scheduled WHERE id = ?1 ON CONFLICT (message_id) DO NOTHING")
          .run(message.row, message.message_id, message.created_at, message.expires_at);
  if (!copied) {
    return copied.error();
  }
  if (copied.value() == 0) {
    return std::optional<std::int64_t>();
  }
  first_own_row_.reset();  // another program may have scheduled it
  const auto row = last_inserted_row();
  return row ? Result<std::optional<std::int64_t>>(row.value()) : row.error();
}

Result<void> SqliteQueueStore::drop_scheduled(std::int64_t row) {
  return done(statement("DELETE FROM peercore_scheduled WHERE id = ?").run(row));
}

// ---- peers

Result<void> SqliteQueueStore::set_peer(std::string_view peer_id, std::string_view status, std::string_view last_seen) {
  return done(statement("INSERT INTO peers (peer_id, status, last_seen) VALUES (?, ?, ?) ON CONFLICT (peer_id) "
                        "DO UPDATE SET status = excluded.status, last_seen = excluded.last_seen")
                  .run(peer_id, status, last_seen));
}

// ---- delivery

Result<std::optional<std::string>> SqliteQueueStore::next_recipient(std::optional<std::string_view> after) {
  std::optional<std::string> found;
  Statement*& known = next_recipient_queries_.at(extras_.pending_index ? 1 : 0).at(after ? 1 : 0);
  if (known == nullptr) {
    std::string sql = "SELECT recipient_id FROM messages ";
    sql += extras_.pending_index ? "INDEXED BY idx_peercore_pending " : "";
    // A BLOB, which v1.2 stores for `bytes`, comes after every text: it would be the next one for ever.
    sql += "WHERE status = 'pending' AND recipient_id < x'' AND recipient_id ";
    sql += after ? "> ? ORDER BY recipient_id LIMIT 1" : ">= ? ORDER BY recipient_id LIMIT 1";
    known = &statement(sql);
  }
  Statement& query = *known;
  const auto ran = query.for_each([&](Statement& row) { found = row.text(0); }, after.value_or(std::string_view{}));
  want_index_if_many_steps(query, kManySteps);  // rows that were delivered were in the way
  return ran ? Result<std::optional<std::string>>(std::move(found)) : ran.error();
}

Result<queue::RecipientState> SqliteQueueStore::recipient_state(std::string_view recipient, std::string_view now) {
  queue::RecipientState state;
  // A lease can be left over from a message that v1.2 has marked delivered, or that has expired and was deleted.
  const char* const sql =
      extras_.leases ? "SELECT EXISTS (SELECT 1 FROM peers WHERE peer_id = ?1 AND status = 'offline'), "
                       "EXISTS (SELECT 1 FROM peercore_leases l JOIN messages m ON m.id = l.message WHERE "
                       "l.recipient_id = ?1 AND l.until > ?2 AND m.status = 'pending'), "
                       "EXISTS (SELECT 1 FROM peercore_leases WHERE recipient_id = ?1)"
                     : "SELECT EXISTS (SELECT 1 FROM peers WHERE peer_id = ?1 AND status = 'offline'), ?2 = '', 0";
  const auto ran = statement(sql).for_each(
      [&](Statement& row) { state = {row.integer(0) != 0, row.integer(1) != 0, row.integer(2) != 0}; }, recipient, now);
  return ran ? Result<queue::RecipientState>(state) : ran.error();
}

Result<void> SqliteQueueStore::set_lease(std::int64_t row, std::string_view recipient, const Lease& lease) {
  PEERCORE_RETURN_IF_ERROR(need_leases());
  return done(statement("INSERT INTO peercore_leases (message, recipient_id, owner, until) VALUES (?, ?, ?, ?) "
                        "ON CONFLICT (message) DO UPDATE SET owner = excluded.owner, until = excluded.until")
                  .run(row, recipient, lease.owner, lease.until));
}

Result<std::optional<Lease>> SqliteQueueStore::lease(std::int64_t row) {
  std::optional<Lease> found;
  if (!extras_.leases) {
    return found;
  }
  const auto ran =
      statement("SELECT owner, until FROM peercore_leases WHERE message = ?")
          .for_each([&](Statement& found_row) { found = Lease{found_row.text(0), found_row.text(1)}; }, row);
  return ran ? Result<std::optional<Lease>>(std::move(found)) : ran.error();
}

Result<void> SqliteQueueStore::drop_lease(std::int64_t row) {
  return extras_.leases ? done(statement("DELETE FROM peercore_leases WHERE message = ?").run(row)) : Result<void>();
}

Result<bool> SqliteQueueStore::drop_lease_of(std::int64_t row, std::string_view owner) {
  if (!extras_.leases) {
    return false;
  }
  const auto deleted =
      statement("DELETE FROM peercore_leases WHERE message = ?1 AND (owner = ?2 OR owner IN (?2 || ?3, ?2 || ?4))")
          .run(row, owner, Lease::kSuspect, Lease::kAlone);
  return deleted ? Result<bool>(deleted.value() > 0) : deleted.error();
}

Result<void> SqliteQueueStore::pull_retries(std::string_view latest, std::string_view now) {
  return done(statement("UPDATE messages SET next_retry_at = ?2 WHERE next_retry_at > ?1 AND status = 'pending'")
                  .run(latest, now));
}

Result<std::optional<std::string>> SqliteQueueStore::next_due(std::string_view now) {
  std::optional<std::string> found;
  const auto ran = statement(
                       "SELECT next_retry_at FROM messages WHERE next_retry_at > ? AND status = 'pending' "
                       "ORDER BY next_retry_at LIMIT 1")
                       .for_each([&](Statement& row) { found = row.text(0); }, now);
  return ran ? Result<std::optional<std::string>>(std::move(found)) : ran.error();
}

Result<queue::Stats> SqliteQueueStore::stats() {
  queue::Stats stats;
  if (extras_.scheduled) {
    PEERCORE_RETURN_IF_ERROR(statement("SELECT count(*) FROM peercore_scheduled").for_each([&](Statement& row) {
      stats.scheduled = row.integer(0);
    }));
  }
  const auto ran = statement("SELECT recipient_id, status, count(*) FROM messages GROUP BY recipient_id, status")
                       .for_each([&](Statement& row) {
                         const std::int64_t count = row.integer(2);
                         stats.total += count;
                         switch (status_of(row.text(1))) {
                           case queue::Status::pending:
                             stats.pending += count;
                             stats.by_recipient[row.text(0)] += count;
                             break;
                           case queue::Status::delivered:
                             stats.delivered += count;
                             break;
                           case queue::Status::failed:
                             stats.failed += count;
                             break;
                           case queue::Status::other:
                             break;
                         }
                       });
  return ran ? Result<queue::Stats>(std::move(stats)) : ran.error();
}

}  // namespace peercore::storage
