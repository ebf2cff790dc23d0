#pragma once

#include <array>
#include <functional>
#include <memory>
#include <string>
#include <unordered_map>
#include <utility>
#include <vector>

#include "peercore/queue/store.hpp"
#include "peercore/storage/queue_schema.hpp"
#include "peercore/storage/sqlite.hpp"

namespace peercore::storage {

/// The queue's messages in a v1.2 file (docs/internals/formats/queue_schema.md): one method, one statement that is kept
/// prepared.
///
/// In v1.2's table the payload comes before the status, the priority and all times, and SQLite cannot reach a column
/// without reading those before it. Looking at a row thus costs as much as its payload is long. The queries therefore
/// choose their rows in an index, or else in slices that end after a number of pages.
///
/// Opens no transaction of its own. `begin` has to be called at the start of every transaction: other processes may
/// have added parts to the schema. Not thread-safe, as the connection it works on.
class SqliteQueueStore final : public queue::QueueStore {
 public:
  explicit SqliteQueueStore(Database& database) : database_(&database) {}

  /// Looks again for lazily added parts of the schema if it has changed since the last time.
  [[nodiscard]] Result<void> begin();
  /// What was added in the transaction is gone again.
  void rolled_back() noexcept {
    schema_version_ = -1;
    first_pending_.reset();
    first_own_row_.reset();
  }
  /// Another connection has written, and may have made old messages pending again.
  void foreign_change() noexcept {
    first_pending_.reset();
    first_own_row_.reset();
  }
  /// Whether queries have to go through so many rows that the index pays. It is made by `add_index`.
  [[nodiscard]] bool wants_index(LazyIndex index) const noexcept;
  [[nodiscard]] Result<void> add_index(LazyIndex index);
  /// Unreadable rows that were met since the last call, each with its message id; at most kMaxNoted.
  [[nodiscard]] std::vector<std::pair<std::int64_t, std::string>> take_unreadable() {
    return std::exchange(unreadable_, {});
  }
  static constexpr std::size_t kMaxNoted = 1000;

  Result<bool> insert(const queue::NewMessage& message, std::string_view created_at,
                      std::string_view expires_at) override;
  Result<std::string> last_created_at(std::string_view recipient) override;
  Result<std::optional<queue::Message>> find(std::string_view message_id) override;
  Result<std::optional<queue::MessageState>> state(std::string_view message_id, bool with_bytes) override;
  Result<void> set_delivered(std::int64_t row, std::string_view at) override;
  Result<bool> set_delivered_if_pending(std::int64_t row, std::string_view message_id, std::string_view at) override;
  Result<void> set_retry(std::int64_t row, std::int64_t retry_count, std::string_view next_retry_at) override;
  Result<void> set_failed(std::int64_t row, std::string_view error, std::string_view at) override;
  Result<std::string> stored_error(std::int64_t row) override;
  Result<void> set_error(std::int64_t row, std::string_view error) override;
  Result<void> add_attempt(std::string_view message_id, std::string_view at, std::string_view error) override;
  Result<std::vector<queue::Attempt>> attempts(std::string_view message_id) override;

  Result<std::vector<queue::Message>> pending(const queue::Selection& selection) override;
  Result<std::vector<std::int64_t>> pending_rows(const queue::Selection& selection) override;
  Result<std::vector<queue::Message>> fetch(std::span<const std::int64_t> rows,
                                            const queue::Selection& selection) override;
  Result<std::vector<queue::Message>> due(const queue::Selection& selection, bool include_offline) override;
  Result<std::vector<queue::Message>> dead(std::optional<std::string_view> recipient, std::size_t limit) override;

  Result<void> schedule(std::string_view message_id, std::string_view due_at) override;
  Result<std::optional<std::string>> first_scheduled() override;
  Result<std::optional<queue::Message>> due_scheduled(std::optional<std::string_view> recipient,
                                                      std::string_view now) override;
  Result<std::optional<std::int64_t>> copy_scheduled(const queue::Message& message) override;
  Result<void> drop_scheduled(std::int64_t row) override;

  Result<void> set_peer(std::string_view peer_id, std::string_view status, std::string_view last_seen) override;

  Result<std::optional<std::string>> next_recipient(std::optional<std::string_view> after) override;
  Result<queue::RecipientState> recipient_state(std::string_view recipient, std::string_view now) override;
  Result<void> need_leases() override;
  Result<void> set_lease(std::int64_t row, std::string_view recipient, const queue::Lease& lease) override;
  Result<std::optional<queue::Lease>> lease(std::int64_t row) override;
  Result<void> drop_lease(std::int64_t row) override;
  Result<bool> drop_lease_of(std::int64_t row, std::string_view owner) override;
  Result<void> pull_retries(std::string_view latest, std::string_view now) override;
  Result<std::optional<std::string>> next_due(std::string_view now) override;

  Result<queue::ExpiredSlice> expired(const queue::ExpiryPosition& after, std::string_view now,
                                      std::size_t limit) override;
  Result<queue::AddedRows> added_after(std::int64_t row) override;
  Result<queue::SliceResult> delete_outdated(const queue::Cutoffs& cutoffs, queue::RowSlice rows) override;
  Result<std::int64_t> delete_orphans(std::int64_t after, std::size_t limit) override;
  [[nodiscard]] bool leaves_orphans() const noexcept override { return !extras_.attempts_index; }
  Result<queue::Stats> stats() override;

  Result<std::vector<queue::Record>> records(const queue::Filter& filter, std::int64_t after_row,
                                             std::size_t limit) override;
  Result<std::vector<queue::Record>> attempt_records(std::int64_t after_row, std::size_t limit) override;
  Result<std::vector<queue::Record>> peer_records() override;
  Result<bool> insert_record(std::span<const std::string> columns, const queue::Record& record) override;
  Result<queue::CountedSlice> count(const queue::Filter& filter, std::int64_t after_row) override;
  Result<queue::SliceResult> erase(const queue::Filter& filter, queue::RowSlice rows) override;
  Result<std::int64_t> revive(const queue::Filter& filter, std::string_view expires_at,
                              std::string_view due_at) override;

  Result<std::size_t> row_bound() override;
  Result<queue::Usage> usage(std::string_view recipient, bool with_bytes) override;
  Result<queue::Usage> total_usage(bool with_bytes) override;
  Result<std::optional<queue::MessageState>> drop_oldest(std::string_view recipient, std::string_view now) override;
  Result<std::vector<queue::MessageState>> drop_expired(std::string_view since, std::string_view now,
                                                        std::size_t limit) override;

 private:
  enum class Table : std::uint8_t { messages, scheduled };
  struct StoredRow {
    std::int64_t id = 0;
    Table table = Table::messages;
  };
  /// Some of the rows that a filter may match, in order. Only the last portion can be empty.
  struct Candidates {
    std::vector<StoredRow> rows;
    bool is_last = false;
  };
  /// Returns whether to go on.
  using Visitor = std::function<Result<bool>(StoredRow)>;
  class Slice;

  /// The queries for a recipient's pending messages, whose text depends on `extras_.leases`.
  struct PendingQueries {
    Statement* by_index = nullptr;
    Statement* by_row = nullptr;
    Statement* sorted = nullptr;
    Statement* sorted_in_index = nullptr;
  };

  [[nodiscard]] Statement& statement(const std::string& sql);
  /// Only for a string literal. It is found by its address, which saves hashing the text.
  [[nodiscard]] Statement& statement(const char* literal);
  [[nodiscard]] std::string is_unleased() const;
  [[nodiscard]] std::string selected(const std::string& from) const;
  /// The table `messages m` for a query that sorts many pending rows.
  [[nodiscard]] std::string table_to_sort() const;
  [[nodiscard]] const PendingQueries& pending_queries();
  /// The message in a query's current row, unless it is unreadable and the selection leaves those out.
  [[nodiscard]] std::optional<queue::Message> listed(const Statement& row, const queue::Selection& selection);
  /// The same for a row of `messages`. It checks none of the selection's other conditions.
  [[nodiscard]] Result<std::optional<queue::Message>> read_message(std::int64_t row, const queue::Selection& selection);
  [[nodiscard]] Result<std::vector<queue::Message>> list(Statement& query, const queue::Selection& selection);
  [[nodiscard]] Result<std::optional<std::vector<queue::Message>>> pending_in_row_order(
      const queue::Selection& selection);
  [[nodiscard]] Result<std::vector<queue::Message>> pending_without_index(const queue::Selection& selection);
  [[nodiscard]] Result<std::vector<queue::Message>> pending_by_index(const queue::Selection& selection);
  [[nodiscard]] Result<std::vector<queue::Message>> pending_by_due_time(const queue::Selection& selection);
  /// Whether more than `many` pages were read since `pages_read` was `since`, apart from those of `found`.
  [[nodiscard]] bool has_read_others(std::uint32_t since, std::size_t many,
                                     std::span<const queue::Message> found) const noexcept;
  void want_index_if_many_steps(Statement& query, int many_steps) noexcept;
  /// `bytes` are the payloads of a list that has gone through further rows.
  void want_index_if_many_bytes(const queue::Selection& selection, std::size_t bytes) noexcept;
  [[nodiscard]] Result<Slice> find_slice(const queue::Filter& filter, queue::RowSlice rows);
  [[nodiscard]] Result<queue::SliceResult> delete_rows(const Slice& slice);
  [[nodiscard]] Result<queue::Usage> count_usage(std::optional<std::string_view> recipient, bool with_bytes);
  /// Adds the rows whose ids `query` selects from the table, and their payloads.
  [[nodiscard]] Result<void> add_usage(Table table, Statement& query, std::optional<std::string_view> recipient,
                                       queue::Usage& usage);
  [[nodiscard]] Result<bool> is_scheduled(std::string_view message_id);
  [[nodiscard]] Result<std::int64_t> last_inserted_row();
  void note_unreadable(const queue::Message& message);
  [[nodiscard]] Result<void> need_failed_at();
  /// Whether a new row with this payload gets padding. Adds the column for it if necessary.
  [[nodiscard]] Result<bool> prepare_padding(std::string_view payload);
  [[nodiscard]] Result<void> want_index_if_many_attempts();
  /// Deletes a row of `messages`, with its attempts and its lease unless the store `leaves_orphans`.
  [[nodiscard]] Result<void> delete_message(std::int64_t row);

  // -- finding rows without reading the others
  /// Whether the filter can match a scheduled message.
  [[nodiscard]] bool reaches_scheduled(const queue::Filter& filter) const noexcept;
  /// Visits the rows after `slice.after_row` that have the filter's ids, or else its status and its recipient. They
  /// come in order, and are looked up at most `slice.limit` at a time. The visitor has to check the other conditions.
  [[nodiscard]] Result<void> for_each_candidate(const queue::Filter& filter, queue::RowSlice slice,
                                                const Visitor& visit);
  [[nodiscard]] Result<Candidates> candidates(const queue::Filter& filter, queue::RowSlice slice);
  [[nodiscard]] Result<Candidates> candidates_by_id(const queue::Filter& filter, std::int64_t after_row);
  [[nodiscard]] Result<Candidates> candidates_in(Table table, const queue::Filter& filter, queue::RowSlice slice);
  [[nodiscard]] Result<std::optional<Candidates>> walk(Table table, const std::optional<std::string>& status,
                                                       queue::RowSlice slice);
  [[nodiscard]] Result<Candidates> candidates_by_index(const queue::Filter& filter, queue::RowSlice slice);
  /// The rows for `pending_by_due_time`, in order.
  [[nodiscard]] Result<std::vector<std::int64_t>> first_due_rows(const queue::Selection& selection);
  [[nodiscard]] Result<void> add_due_rows(const queue::Selection& selection, const queue::RawValue& priority,
                                          std::vector<std::int64_t>& rows);

  Database* database_;
  std::unordered_map<std::string, std::unique_ptr<Statement>> statements_;
  // These three point into `statements_`, so that a frequent query neither builds nor hashes its text.
  std::unordered_map<const char*, Statement*> literals_;
  std::array<PendingQueries, 2> pending_queries_;                      ///< [has leases]
  std::array<std::array<Statement*, 2>, 2> next_recipient_queries_{};  ///< [has the index][has a cursor]
  SchemaExtras extras_;
  std::int64_t schema_version_ = -1;
  std::vector<std::pair<std::int64_t, std::string>> unreadable_;
  std::optional<std::int64_t> first_pending_;  ///< no earlier row is pending, so `drop_oldest` skips the history
  /// `insert` has made this row and all later ones, and nobody else has written since, so their payloads are JSON.
  std::optional<std::int64_t> first_own_row_;
  /// The last row that `added_after` has reported, and the earliest expiry that `insert` has stored since.
  queue::AddedRows inserted_;
  /// The lengths of the long payloads that were counted, by row. A row keeps its payload, and its id is not used again.
  std::unordered_map<std::int64_t, std::size_t> payload_bytes_;
  bool wants_pending_index_ = false;
  bool wants_retries_index_ = false;
  bool wants_attempts_index_ = false;  ///< for one transaction, so that only a use of the attempts leads to a build
};

}  // namespace peercore::storage
