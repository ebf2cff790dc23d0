#pragma once

#include <cstdint>
#include <limits>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "peercore/base/result.hpp"
#include "peercore/queue/message.hpp"
#include "peercore/queue/quota.hpp"

namespace peercore::queue {

/// Which messages a list takes. Pending only, except where `status` says otherwise.
struct Selection {
  std::string_view recipient;
  /// Leaves out what expires at or before this text; empty: takes the expired as well.
  std::string_view not_expired_at;
  /// Leaves out what is due later than this text; empty: takes everything.
  std::string_view due_at;
  /// The caller has no use for the messages behind a readable one that is due later than this text, so `pending` may
  /// leave them out.
  std::string_view blocked_after;
  /// Leaves out what is leased at this time.
  std::string_view not_leased_at;
  /// Takes rows that cannot be read too; else they are left out and do not count towards the limit.
  bool with_unreadable = false;
  /// A worker will ask for the following rows too, a few at a time, so an index pays off much sooner. With `due_at`,
  /// it keeps no order, and may get the retries of one priority by their due time.
  bool is_claim = false;
  std::size_t limit = 0;
  /// `pending` takes no further message once their payloads have this many bytes.
  std::size_t byte_limit = std::numeric_limits<std::size_t>::max();
};

/// Which rows a raw listing, a purge or a replay takes. A field that is empty takes all; for the optional ones that is
/// std::nullopt, since a recipient may be named "".
struct Filter {
  std::optional<std::string> status;
  std::optional<std::string> recipient;
  std::string created_before;
  std::vector<std::string> message_ids;
};

/// Which rows a cleanup takes. Times are text.
struct Cutoffs {
  std::string expired_before;  ///< for pending messages
  std::string ended_before;    ///< for delivered and failed ones
  bool keep_failed = false;
};

/// The first `limit` matching rows after `after_row`. Without that cursor, each slice of a long deletion would walk
/// again through all rows that the earlier slices have left. A store ends a slice sooner if it has read too much.
struct RowSlice {
  std::size_t limit = 0;
  std::int64_t after_row = 0;
};

/// A place in the order of expiry. Messages that expire at the same time are in the order of their rows.
struct ExpiryPosition {
  std::string expires_at;
  std::int64_t row = std::numeric_limits<std::int64_t>::min();
};

struct ExpiredMessage {
  MessageState state;
  std::string message_id;
  std::string expires_at;
};

struct ExpiredSlice {
  std::vector<ExpiredMessage> messages;
  std::optional<ExpiryPosition> next;  ///< the next slice begins after this, unless this one was the last
};

/// Describes the rows after a given one.
struct AddedRows {
  std::int64_t last_row = 0;                   ///< of the whole table; 0 if it is empty
  std::optional<std::string> earliest_expiry;  ///< of the pending messages among them
};

struct Lease {
  /// Ends `owner` while the message is the only one that its worker is sending.
  static constexpr std::string_view kAlone = "/alone";
  /// Ends `owner` once the message was sent again after a crash, along with others.
  static constexpr std::string_view kSuspect = "/suspect";

  std::string owner;
  std::string until;

  [[nodiscard]] bool is_alone() const noexcept { return owner.ends_with(kAlone); }
  /// kAlone, kSuspect, or empty.
  [[nodiscard]] std::string_view mark() const noexcept {
    if (is_alone()) {
      return kAlone;
    }
    return owner.ends_with(kSuspect) ? kSuspect : std::string_view();
  }
  [[nodiscard]] bool belongs_to(std::string_view name) const noexcept {
    return std::string_view(owner).substr(0, owner.size() - mark().size()) == name;
  }
};

/// What may stand in the way of delivering to a recipient.
struct RecipientState {
  bool offline = false;        ///< `peers` says so
  bool leased = false;         ///< one of its messages is leased
  bool has_lease_rows = true;  ///< false if it has no lease at all, not even an expired one
};

/// The seam between the queue's rules and where messages are kept. Every method is one statement or a few on one
/// table; no rules. The driver opens and ends transactions around them, so a method never has to undo anything: after
/// an error of the store (Errc::store_*) the driver rolls back. Not thread-safe.
///
/// Times come and go as the text that is stored: they are compared as text by v1.2 and by SQL alike.
class QueueStore {
 public:
  QueueStore() = default;
  QueueStore(const QueueStore&) = delete;
  QueueStore& operator=(const QueueStore&) = delete;
  virtual ~QueueStore() = default;

  // -- single messages
  /// False, and no change, when the message id is there already.
  virtual Result<bool> insert(const NewMessage& message, std::string_view created_at, std::string_view expires_at) = 0;
  /// The `created_at` of the recipient's pending message that was inserted last; empty if there is none.
  virtual Result<std::string> last_created_at(std::string_view recipient) = 0;
  virtual Result<std::optional<Message>> find(std::string_view message_id) = 0;
  virtual Result<std::optional<MessageState>> state(std::string_view message_id, bool with_bytes) = 0;
  /// Also clears the error of a pending message. A dead letter keeps its own.
  virtual Result<void> set_delivered(std::int64_t row, std::string_view at) = 0;
  /// The same, but false and no change unless the row holds this message, and it is pending. The id is compared because
  /// a table that another program has rebuilt can give out a row for a second time.
  virtual Result<bool> set_delivered_if_pending(std::int64_t row, std::string_view message_id, std::string_view at) = 0;
  virtual Result<void> set_retry(std::int64_t row, std::int64_t retry_count, std::string_view next_retry_at) = 0;
  virtual Result<void> set_failed(std::int64_t row, std::string_view error, std::string_view at) = 0;
  /// The message's `error_message`; empty if it has none.
  virtual Result<std::string> stored_error(std::int64_t row) = 0;
  virtual Result<void> set_error(std::int64_t row, std::string_view error) = 0;
  virtual Result<void> add_attempt(std::string_view message_id, std::string_view at, std::string_view error) = 0;
  virtual Result<std::vector<Attempt>> attempts(std::string_view message_id) = 0;

  // -- lists, ordered by priority, created_at, row
  virtual Result<std::vector<Message>> pending(const Selection& selection) = 0;
  /// Rows of a recipient's pending messages, in order, unreadable ones too.
  virtual Result<std::vector<std::int64_t>> pending_rows(const Selection& selection) = 0;
  /// Those of `rows` that are still pending, in the order given.
  virtual Result<std::vector<Message>> fetch(std::span<const std::int64_t> rows, const Selection& selection) = 0;
  /// Messages with a scheduled retry that is due, of all recipients, by priority.
  virtual Result<std::vector<Message>> due(const Selection& selection, bool include_offline) = 0;
  virtual Result<std::vector<Message>> dead(std::optional<std::string_view> recipient, std::size_t limit) = 0;

  // -- scheduled messages
  // They are kept apart from the queue, where older releases would send them early. Of the other methods, only these
  // see them: the two inserts, `find`, `stats`, `records`, `count`, `erase`, `drop_oldest` and those that count usage.
  /// Takes a message that was just inserted out of the queue. It keeps its row id.
  virtual Result<void> schedule(std::string_view message_id, std::string_view due_at) = 0;
  /// The earliest time at which one is due, which may have passed.
  virtual Result<std::optional<std::string>> first_scheduled() = 0;
  /// The one that has been due for longest, of one recipient or of all.
  virtual Result<std::optional<Message>> due_scheduled(std::optional<std::string_view> recipient,
                                                       std::string_view now) = 0;
  /// Copies scheduled row `message.row` into the queue, with the id, creation time and expiry of `message`. Returns the
  /// new row, or nothing if the queue has that id already.
  virtual Result<std::optional<std::int64_t>> copy_scheduled(const Message& message) = 0;
  virtual Result<void> drop_scheduled(std::int64_t row) = 0;

  // -- peers
  virtual Result<void> set_peer(std::string_view peer_id, std::string_view status, std::string_view last_seen) = 0;

  // -- delivery
  /// The first recipient in byte order, or the first one after `after`, that has a pending message.
  virtual Result<std::optional<std::string>> next_recipient(std::optional<std::string_view> after) = 0;
  virtual Result<RecipientState> recipient_state(std::string_view recipient, std::string_view now) = 0;
  /// Makes the place that leases are kept in, if there is none. `set_lease` does so too, but may find the disk full.
  virtual Result<void> need_leases() = 0;
  virtual Result<void> set_lease(std::int64_t row, std::string_view recipient, const Lease& lease) = 0;
  virtual Result<std::optional<Lease>> lease(std::int64_t row) = 0;
  virtual Result<void> drop_lease(std::int64_t row) = 0;
  /// Drops the lease only if it belongs to `owner`, and returns whether it did.
  virtual Result<bool> drop_lease_of(std::int64_t row, std::string_view owner) = 0;
  /// Makes pending messages whose retry is scheduled later than `latest` due at `now`.
  virtual Result<void> pull_retries(std::string_view latest, std::string_view now) = 0;
  /// Earliest `next_retry_at` after `now` among pending messages.
  virtual Result<std::optional<std::string>> next_due(std::string_view now) = 0;

  // -- housekeeping
  /// Up to `limit` pending messages after a position that expire at `now` or before, in the order of expiry.
  virtual Result<ExpiredSlice> expired(const ExpiryPosition& after, std::string_view now, std::size_t limit) = 0;
  virtual Result<AddedRows> added_after(std::int64_t row) = 0;
  virtual Result<SliceResult> delete_outdated(const Cutoffs& cutoffs, RowSlice slice) = 0;
  /// Deletes attempts and leases of messages that are gone. Looks at the next `limit` attempts after row `after`, 0 for
  /// the first; the last row looked at, 0 when there are no more.
  virtual Result<std::int64_t> delete_orphans(std::int64_t after, std::size_t limit) = 0;
  /// Whether deleting a message leaves its attempts and its lease to `delete_orphans`.
  [[nodiscard]] virtual bool leaves_orphans() const noexcept = 0;
  virtual Result<Stats> stats() = 0;

  // -- raw rows
  virtual Result<std::vector<Record>> records(const Filter& filter, std::int64_t after_row, std::size_t limit) = 0;
  /// The failed attempts of all messages by row, as (row, message id, time, error).
  virtual Result<std::vector<Record>> attempt_records(std::int64_t after_row, std::size_t limit) = 0;
  /// All peers, as (peer id, status).
  virtual Result<std::vector<Record>> peer_records() = 0;
  /// False, and no change, when the message id is there already. `columns` name the values.
  virtual Result<bool> insert_record(std::span<const std::string> columns, const Record& record) = 0;
  virtual Result<CountedSlice> count(const Filter& filter, std::int64_t after_row) = 0;
  virtual Result<SliceResult> erase(const Filter& filter, RowSlice slice) = 0;
  /// Failed messages become pending again: no retries behind them, due at `due_at`, expiring at `expires_at` or later.
  virtual Result<std::int64_t> revive(const Filter& filter, std::string_view expires_at, std::string_view due_at) = 0;

  // -- usage
  /// No more rows than this are in the file: the span of the row ids.
  virtual Result<std::size_t> row_bound() = 0;
  virtual Result<Usage> usage(std::string_view recipient, bool with_bytes) = 0;
  virtual Result<Usage> total_usage(bool with_bytes) = 0;
  /// Deletes the oldest pending or scheduled message (of `recipient`, or of all if empty) not leased at `now`.
  virtual Result<std::optional<MessageState>> drop_oldest(std::string_view recipient, std::string_view now) = 0;
  /// Deletes at most `limit` pending messages that expire at `since` or later, and before `now`.
  virtual Result<std::vector<MessageState>> drop_expired(std::string_view since, std::string_view now,
                                                         std::size_t limit) = 0;
};

}  // namespace peercore::queue
