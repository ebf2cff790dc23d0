#pragma once

#include <cstdint>
#include <limits>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <unordered_map>
#include <utility>
#include <vector>

#include "peercore/base/result.hpp"
#include "peercore/queue/config.hpp"
#include "peercore/queue/message.hpp"
#include "peercore/queue/quota.hpp"
#include "peercore/queue/store.hpp"

namespace peercore::queue {

/// Event counters. Updated only when a transaction is committed.
struct Counters {
  std::uint64_t enqueued = 0;
  std::uint64_t duplicates = 0;
  std::uint64_t delivered = 0;
  std::uint64_t retried = 0;
  std::uint64_t dead = 0;
  std::uint64_t refused_full = 0;
  std::uint64_t dropped_oldest = 0;
  std::uint64_t cleaned_expired = 0;
  std::uint64_t cleaned_delivered = 0;
  std::uint64_t cleaned_failed = 0;
  std::uint64_t displaced = 0;  ///< scheduled messages that became dead letters because their id was taken

  Counters& operator+=(const Counters& other) noexcept;
};

/// What became of a message whose delivery failed.
enum class Failure : std::uint8_t {
  unknown,    ///< no such message
  unchanged,  ///< it is in a final state, or not leased to the caller
  retry,      ///< it will be tried again
  dead,       ///< that was the last attempt
};

/// A message's `created_at` and `expires_at`, which distinguish it from a message that reuses its id after a purge.
using Generation = std::pair<std::optional<std::string>, std::optional<std::string>>;

/// What a worker asks for.
struct ClaimRequest {
  std::string owner;
  std::chrono::microseconds lease{};
  std::size_t recipients = 0;         ///< max recipients to serve
  std::size_t per_recipient = 0;      ///< max messages for each
  std::string after;                  ///< the last claim's cursor; empty: from the first recipient
  std::map<std::string, bool> named;  ///< look at these recipients alone; true: whatever back-off and mark say
  bool in_order = true;               ///< stop at a recipient's first message that is not due
  std::set<std::string> excluded{};   ///< a scan skips these recipients
  /// Without order: leave out these recipients' retries that became due after the given time.
  std::map<std::string, Instant> due_by{};
  /// A recipient gets no further message once its payloads have this many bytes.
  std::size_t bytes_per_recipient = std::numeric_limits<std::size_t>::max();
};

/// What a worker gets. The messages are leased to it.
struct Claim {
  std::vector<Message> messages;
  std::vector<std::string> unreadable;  ///< ids of messages that were given up because their row cannot be read
  std::string cursor;                   ///< `after` of the next claim; empty once all recipients were looked at
  /// When the earliest message that is not due yet will be. It has passed if the claim promoted messages, since those
  /// may be for recipients that it did not look at.
  std::optional<std::string> next_due;
  /// Ids of those of `messages` that a worker may have been sending when it died. The caller marks each lease with
  /// `renew` before it sends the message. True: crashes have used up its attempts, and it is to be given up unsent.
  std::vector<std::pair<std::string, bool>> suspects;
  /// Ids of the suspects whose expired lease had a mark, so that this was not their first crash.
  std::vector<std::string> repeat_suspects;
};

/// A message that a worker has delivered.
struct Delivery {
  std::string message_id;
  std::string owner;  ///< of its lease
  /// `to_state` of the message as it was claimed. Without it, the message has to be looked up by its id.
  std::optional<MessageState> claimed{};
};

/// The rules of the offline queue, over whatever store it is given.
///
/// Time and randomness are arguments; nothing here waits, locks or commits: the driver calls it inside a transaction
/// and then `committed()` or `rolled_back()`. Not thread-safe; one Queue per connection.
/// Differences from v1.2: see Config.
class Queue {
 public:
  /// Recipients looked at by one claim, served or not: bounds how long a claim holds the writer.
  static constexpr std::size_t kMaxLookedAt = 1024;
  /// Expired messages deleted at once to make room.
  static constexpr std::size_t kMaxExpired = 1000;
  /// Scheduled messages that are promoted at once, and the bytes of payload after which no more are.
  static constexpr std::size_t kMaxPromoted = 1000;
  static constexpr std::size_t kMaxPromotedBytes = 8 << 20U;
  /// Rows that are counted in a millisecond or two.
  static constexpr std::size_t kQuicklyCounted = 100'000;
  /// Workers that one message may kill while it is sent alone, however many retries it is allowed.
  static constexpr std::ptrdiff_t kMaxWorkerDeaths = 5;
  /// The error of such an attempt.
  static constexpr const char* kWorkerDied = "the worker died or hung while sending this message";
  /// The error of a message that `expire` has made a dead letter.
  static constexpr const char* kExpired = "the message expired before it was delivered";
  /// In a dead letter's error, this precedes the error that the message had stored while it was pending.
  static constexpr const char* kLastError = "; last error: ";

  Queue(QueueStore& store, const Config& config) : store_(store), config_(config) {}

  // -- changes
  /// Stores the message. With an id that is there already: nothing when the content is equal, else
  /// Errc::message_id_conflict. Errc::queue_full and payload_too_large as the quota says. `waited`: for how long its
  /// sender has been waiting for room since `now`.
  [[nodiscard]] Result<void> enqueue(const NewMessage& message, Instant now, std::chrono::microseconds waited = {});
  /// After `enqueue` had no room: deletes the messages that had expired then, or makes dead letters of them while
  /// the ExpiryWatch is active. Whether there were any, so that it is worth another try. Apart from `enqueue`, which
  /// changes nothing when it fails.
  [[nodiscard]] Result<bool> drop_expired();
  [[nodiscard]] Result<void> set_peer(const std::string& peer_id, bool online, Instant now);
  /// Marks the peer online and returns its first pending messages, leased if `lease` is given.
  /// `promotes` first moves due scheduled messages into the queue, which needs room on the disk.
  [[nodiscard]] Result<std::vector<Message>> peer_online(const std::string& peer_id, std::size_t limit,
                                                         const std::optional<Lease>& lease, Instant now,
                                                         bool promotes = true);
  /// False for an unknown id. A late acknowledgement is true: it also turns a failed message into a delivered one.
  /// With a `generation`, this method and the next two treat a message of any other generation as unknown.
  [[nodiscard]] Result<bool> mark_delivered(const std::string& message_id, Instant now,
                                            const std::optional<Generation>& generation = {});
  /// `owner` (may be empty) made the attempt. Without a lease, or with another owner's live one, the failure is
  /// ignored, so reporting it twice counts once. `give_up`: no retry, whatever `max_retries` says.
  /// If `postpone` has stored an error, a retry replaces it, unless the new one `is_refusal`.
  [[nodiscard]] Result<Failure> mark_failed(const std::string& message_id, const std::string& error,
                                            const std::string& owner, Instant now, double chance, bool give_up = false,
                                            const std::optional<Generation>& generation = {}, bool is_refusal = false);
  /// Makes a pending message due after `delay` and ends its lease, without counting an attempt. `delay` must not exceed
  /// RetryPolicy::kMaxDelay. False, and no change, if it is not pending or `owner` lost the lease (see `mark_failed`).
  /// Stores `error` unless it is empty. One that `is_refusal` comes from a send that never reached the recipient, and
  /// does not replace a stored error, which is likely to be the refusal's cause.
  [[nodiscard]] Result<bool> postpone(const std::string& message_id, const std::string& owner,
                                      std::chrono::microseconds delay, Instant now,
                                      const std::optional<Generation>& generation = {}, const std::string& error = {},
                                      bool is_refusal = false);
  /// Messages whose retry is due, leased when a lease is given. `promotes` is as for `peer_online`.
  [[nodiscard]] Result<std::vector<Message>> take_due(std::size_t limit, bool include_offline,
                                                      const std::optional<Lease>& lease, Instant now,
                                                      bool promotes = true);
  /// Makes dead letters of the expired messages while the ExpiryWatch is active, unless they are leased. Looks
  /// at up to `limit` messages; call again while it returns true.
  [[nodiscard]] Result<bool> expire(std::size_t limit, Instant now);
  /// Deletes a slice of what is past its time; call again after its last row while there is `more`. It deletes no
  /// pending message while the ExpiryWatch is active.
  [[nodiscard]] Result<SliceResult> cleanup(std::chrono::microseconds max_age, RowSlice slice, Instant now);
  [[nodiscard]] Result<std::int64_t> replay(const Filter& filter, Instant expires_at, Instant now);
  [[nodiscard]] Result<SliceResult> purge(const Filter& filter, RowSlice slice);
  /// Deletes attempts and leases that the two have left behind, if any, going through `limit` attempts; call again
  /// while it returns true.
  [[nodiscard]] Result<bool> sweep_orphans(std::size_t limit);
  /// Failed attempts as (time, error), by message id.
  using History = std::map<std::string, std::vector<std::pair<std::string, std::string>>>;
  /// Adds rows as they were exported. Numbers of those added and of those that were there already; a row that is there
  /// with other content is Errc::message_id_conflict, and then the driver rolls everything back.
  [[nodiscard]] Result<std::pair<std::int64_t, std::int64_t>> import(const std::vector<std::string>& columns,
                                                                     const std::vector<Record>& records,
                                                                     const History& history = {});

  // -- scheduled messages
  /// Moves a slice of the due ones into the queue, as if they were enqueued now. `claim`, `peer_online` and `take_due`
  /// begin with this. If an older release has reused an id, an identical message is dropped, and any other becomes a
  /// dead letter under a new id.
  [[nodiscard]] Result<void> promote(Instant now, std::optional<std::string_view> recipient = {});
  /// Moves only the one that has been due for longest, and returns false if none is due.
  [[nodiscard]] Result<bool> promote_next(Instant now);
  [[nodiscard]] Result<bool> can_promote(Instant now);

  // -- delivery
  [[nodiscard]] Result<Claim> claim(const ClaimRequest& request, Instant now);
  /// Prolongs what `owner` still holds of these; returns those. A `mark` replaces each lease's mark. If a lease
  /// with Lease::kAlone runs out, that counts as a failed attempt.
  [[nodiscard]] Result<std::vector<std::string>> renew(const std::string& owner, const std::vector<std::string>& ids,
                                                       std::chrono::microseconds lease, Instant now,
                                                       std::string_view mark = {});
  /// Marks each message delivered if it is pending and has its owner's lease, expired or not. Returns the ids of the
  /// others, whose status is unchanged. `mark_delivered` with a generation can still record those.
  [[nodiscard]] Result<std::vector<std::string>> complete(const std::vector<Delivery>& deliveries, Instant now);
  [[nodiscard]] Result<std::int64_t> release(const std::string& owner, const std::vector<std::string>& ids);

  // -- reads
  /// Nothing for an unreadable row, unless the configuration wants those.
  [[nodiscard]] Result<std::optional<Message>> find(const std::string& message_id);
  [[nodiscard]] Result<std::vector<Message>> pending(const std::string& recipient, std::size_t limit, Instant now);
  /// `with_leased`, here and in `fetch`: for a worker that delivers while no lease can be written or ended.
  [[nodiscard]] Result<std::vector<std::int64_t>> pending_rows(const std::string& recipient, Instant now,
                                                               bool with_leased = false);
  [[nodiscard]] Result<std::vector<Message>> fetch(const std::vector<std::int64_t>& rows, Instant now,
                                                   bool with_leased = false);
  [[nodiscard]] Result<std::vector<Message>> due(std::size_t limit, bool include_offline, Instant now);
  [[nodiscard]] QueueStore& store() noexcept { return store_; }

  // -- the transaction's end
  void committed() noexcept;
  void rolled_back() noexcept;
  /// Another connection has written to the file, so the cached usage is stale. A large file is counted again only when
  /// the driver asks (`recount`). Expired messages are not searched for again: that scans all delivered rows, and what
  /// others store expires later anyway.
  void foreign_change(bool recount) noexcept;

  [[nodiscard]] const Counters& counters() const noexcept { return counters_; }
  [[nodiscard]] const Config& config() const noexcept { return config_; }

 private:
  enum class Room : std::uint8_t { enough, none, none_for_recipient };
  struct HeldLease {
    MessageState message;
    Lease lease;
  };
  /// The time of a claim and the lease that it gives, formatted once for all recipients.
  struct ClaimTerms {
    Instant now;
    std::string now_text;
    Lease lease;
  };
  /// How far `expire` has come. The index of expiry times also holds all delivered messages, so a worker cannot afford
  /// to go through it from the start at each poll.
  struct ExpiryScan {
    ExpiryPosition position;
    bool has_more = false;  ///< the last slice has not come to the end
    /// The earliest expiry of the messages before `position` that were leased.
    std::optional<std::string> earliest_skipped;
    /// Later rows were stored after the scan began, and may lie before `position`.
    std::int64_t last_row = std::numeric_limits<std::int64_t>::max();
  };

  [[nodiscard]] Result<std::string> creation_time(const std::string& recipient, Instant now);
  [[nodiscard]] Result<void> same_content(const NewMessage& message);
  [[nodiscard]] Result<void> promote_one(Message message, Instant now);
  [[nodiscard]] Result<void> resolve_reused_id(Message message, Instant now);
  [[nodiscard]] Result<void> make_room(const NewMessage& message, const std::string& now);
  [[nodiscard]] Result<bool> drop_expired_before(const std::string& now);
  [[nodiscard]] bool is_expiry_watched() const;
  /// Runs `expire` to its end, and returns whether it made any dead letter.
  [[nodiscard]] Result<bool> expire_all(Instant now);
  /// The messages that expired before the returned time may be deleted, since none of them is watched.
  [[nodiscard]] Result<std::string> deletable_before(const std::string& now);
  [[nodiscard]] Result<void> rewind_expiry_scan();
  /// Returns `expiry_scan_`, after saving it for a rollback.
  [[nodiscard]] ExpiryScan& change_expiry_scan();
  [[nodiscard]] Result<Room> room_for(const NewMessage& message);
  [[nodiscard]] Result<std::optional<MessageState>> state_of(const std::string& message_id,
                                                             const std::optional<Generation>& generation,
                                                             bool with_bytes);
  [[nodiscard]] Result<bool> may_report(std::int64_t row, const std::string& owner, Instant now);
  /// The error that `postpone` has stored. Empty if there is none, or if the message is not pending.
  [[nodiscard]] Result<std::string> last_error(const MessageState& state);
  [[nodiscard]] Result<void> fail(const MessageState& state, const std::string& message_id, const std::string& error,
                                  Instant now);
  [[nodiscard]] Result<void> lease_all(const std::vector<Message>& messages, const Lease& lease);
  [[nodiscard]] Result<void> claim_next(const ClaimRequest& request, const ClaimTerms& terms, Claim& claim);
  [[nodiscard]] Result<bool> claim_recipient(const std::string& recipient, bool at_once, const ClaimRequest& request,
                                             const ClaimTerms& terms, Claim& claim);
  [[nodiscard]] Result<void> note_suspect(Message& message, Instant now, Claim& claim);
  [[nodiscard]] Result<bool> complete_one(const Delivery& delivery, std::string_view now);
  [[nodiscard]] Result<std::optional<HeldLease>> held_by(const std::string& owner, const std::string& message_id);
  [[nodiscard]] Selection selection(std::string_view recipient, std::size_t limit, std::string_view now,
                                    bool with_leased = false) const noexcept;

  QueueStore& store_;
  Config config_;
  UsageTable usage_;
  /// By recipient, a time that its last pending message was not created after. Saves a query for each message.
  std::unordered_map<std::string, std::string> created_until_;
  Counters counters_;          ///< committed
  Counters unsettled_;         ///< of the open transaction
  bool orphans_ = false;       ///< rows were deleted whose attempts and leases may still be there
  std::string refused_at_;     ///< when `enqueue` had no room; empty: it had
  std::string expired_until_;  ///< nothing pending is known to have expired before
  std::int64_t swept_ = 0;     ///< the last attempt that a sweep has come to; 0: none is in progress

  ExpiryScan expiry_scan_;
  std::optional<ExpiryScan> committed_expiry_scan_;  ///< set if the open transaction has changed `expiry_scan_`
  std::vector<std::string> unsettled_expired_;       ///< ids for the ExpiryWatch, once the transaction is committed
};

}  // namespace peercore::queue
