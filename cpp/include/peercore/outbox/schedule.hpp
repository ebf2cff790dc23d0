#pragma once

#include <deque>
#include <optional>
#include <string>
#include <unordered_map>
#include <unordered_set>
#include <utility>
#include <vector>

#include "peercore/outbox/holds.hpp"
#include "peercore/outbox/isolation.hpp"
#include "peercore/outbox/lease.hpp"
#include "peercore/outbox/linked_map.hpp"
#include "peercore/outbox/prefetch.hpp"
#include "peercore/outbox/rounds.hpp"

namespace peercore::outbox {

struct Config {
  Count concurrency = 1;    ///< max sends at once
  Count per_recipient = 1;  ///< max messages claimed for one recipient, and without order also its max sends at once
  bool in_order = true;     ///< one send at a time to a recipient; a failed message holds back the later ones
  Seconds fast_send{};      ///< while sends are shorter, claims prefetch and batches wait for each other
};

/// Claim for the `named` recipients, or else scan for up to `recipients` after the cursor `after`.
struct ClaimPlan {
  LinkedMap<RecipientId, OnlineMark> named{};
  std::string after{};
  Count recipients = 0;
  Count per_recipient = 0;
  /// The store takes no further message of a recipient once it has taken this many bytes. It always takes the first.
  Count bytes_per_recipient = 0;
  std::vector<RecipientId> excluded{};                    ///< a scan should skip these
  std::vector<std::pair<RecipientId, Seconds>> due_by{};  ///< see `Rounds`
};

/// What the store has found.
struct Claim {
  /// A message that a worker died with.
  struct Suspect {
    std::string message_id;
    bool give_up = false;
    bool is_repeat = false;
  };

  Leases leases{};                    ///< in sending order, with the fields that describe their messages
  Seconds until{};                    ///< when they expire
  std::string cursor{};               ///< where a scan goes on; empty after the last recipient
  std::optional<Seconds> next_due{};  ///< when the earliest future retry is due
  bool has_corrupt = false;           ///< unreadable messages have become dead letters
  std::vector<Suspect> suspects{};
};

/// Selects claimed messages whose sends must not start, because they were purged or their recipient is offline.
struct Recall {
  std::optional<RecipientId> recipient{};                        ///< empty: any
  std::optional<std::unordered_set<std::string>> message_ids{};  ///< empty: any
  bool offline = false;

  [[nodiscard]] bool matches(const Lease& lease) const {
    return (!recipient || *recipient == lease.recipient) && (!message_ids || message_ids->contains(lease.message_id));
  }
};

/// The rules of delivery: who is sent to, in which order, how much at once, and when to ask the store.
///
/// Order, fairness and crash recovery depend on how events interleave, so this is a state machine without I/O or a
/// clock. The caller reports each event, and carries out the result. A message normally passes through `changed`,
/// `begin_claim`, `claimed`, `start`, `sent`, `add_to_batch`, `take_batch` and `finished`. A *slot* is room for one
/// concurrent send.
///
/// A claim either names the recipients that have changed (a message was stored, a send failed, a batch was full), or
/// continues a scan of all recipients, which runs when a retry is due and at each poll. The two alternate, so that a
/// busy recipient starves no other. A claim takes no more recipients than there are free slots, unless it prefetches.
/// Either way, the leases never exceed `concurrency * per_recipient`. Their payloads share `kLeasedBytes`, which each
/// recipient can exceed by one message, so that a large message is still sent and blocks nobody.
///
/// Not thread-safe. Ownership: the caller owns the leases. One that `claimed` has added must stay in place until
/// `take_gone` returns it. Times are on the store's clock.
class Schedule {
 public:
  /// Recipients that one claim names, which bounds how long it locks the store.
  static constexpr Count kMaxNamed = 1000;
  /// With no more claimed messages than this, sending each suspect alone delays little.
  static constexpr Count kFewLeases = 4;
  /// The bytes of claimed payloads at which a worker stops to claim ahead of its sends.
  static constexpr Count kLeasedBytes = Count{64} << 20U;

  /// What `claimed` made of a claim's leases. It has left those that are not `added` in the phase `gone`.
  struct Claimed {
    Leases added;
    Leases reclaimed;  ///< earlier leases that had expired in the store, and now belong to this claim's owner
  };

  /// What `start` decided.
  struct Started {
    Leases send;
    Leases release;
    Count expired = 0;        ///< how many of the messages in `release` have expired
    Leases cleared;           ///< suspects in flight that are no longer sent alone
    bool is_waiting = false;  ///< a message waits although a slot is free, which the passing of time can end
  };

  /// What follows from lost leases.
  struct Lost {
    Leases cancel;  ///< their sends
    Leases release;
    Count count = 0;
  };

  explicit Schedule(const Config& config);

  // -- state
  [[nodiscard]] const Config& config() const noexcept { return config_; }
  /// Applies to the sends that start from now on.
  void set_concurrency(Count concurrency) noexcept { config_.concurrency = concurrency; }
  [[nodiscard]] const LinkedMap<Lease*>& leases() const noexcept { return leases_; }
  [[nodiscard]] Count in_flight() const noexcept { return in_flight_; }
  /// Messages that are claimed and not being sent or recorded.
  [[nodiscard]] Count waiting() const noexcept { return leases_.size() - in_flight_ - overlapped_; }
  /// Recipients with claimed messages.
  [[nodiscard]] Count recipients_active() const noexcept { return recipients_.size(); }
  /// Whether more recipients are claimed than can be sent to at once.
  [[nodiscard]] bool has_prefetched() const noexcept {
    return config_.in_order && recipients_.size() > config_.concurrency;
  }
  /// Whether nothing is claimed and, as far as is known, nothing is due.
  [[nodiscard]] bool is_idle() const noexcept;
  /// Whether the schedule remembers anything about a recipient. Only between claims.
  [[nodiscard]] bool knows(RecipientId recipient) const;
  /// At least the number of recipients that it `knows`.
  [[nodiscard]] Count max_known() const noexcept;
  /// Returns the leases that it has dropped since the last call.
  [[nodiscard]] Leases take_gone() noexcept { return std::exchange(gone_, {}); }

  // -- changes in the store
  /// Anything may have changed: scan all recipients, also those that a running scan has passed.
  void rescan() noexcept;
  /// Scan all recipients, unless a scan is running.
  void poll() noexcept;
  /// The recipient may have unclaimed messages.
  void changed(RecipientId recipient, OnlineMark online_mark = 0);
  /// The recipient is reachable: its messages are due despite their backoff.
  void came_online(RecipientId recipient);
  /// Keeps the selected messages from starting, and returns the leases to release.
  [[nodiscard]] Leases recall(const Recall& recall);

  // -- claiming
  /// Whether `begin_claim` would return a plan.
  [[nodiscard]] bool wants_claim() const { return !plan_ && next_plan(1).has_value(); }
  /// Whether no change of a recipient can lead to a claim now, because order is kept and it has a lease.
  [[nodiscard]] bool is_blocked(RecipientId recipient) const {
    return config_.in_order && recipients_.contains(recipient);
  }
  [[nodiscard]] bool is_claiming() const noexcept { return plan_.has_value(); }
  /// What to claim now, valid until that claim ends. Null if there is no need or no room. One claim at a time.
  [[nodiscard]] const ClaimPlan* begin_claim();
  /// The claim has failed and has to be repeated.
  void claim_failed();
  Claimed claimed(const Claim& claim, Seconds now);
  /// The time until the next claim, unless something happens first. Empty if no claim is planned.
  [[nodiscard]] std::optional<Seconds> time_to_claim(Seconds now);

  // -- sending
  /// Whether a message is ready to be sent, and a slot is free.
  [[nodiscard]] bool can_start() const noexcept {
    return (!ready_.empty() || !skipped_.empty()) && in_flight_ < config_.concurrency;
  }
  /// Takes as many messages as may be sent now, from one recipient after another.
  [[nodiscard]] Started start(Seconds now);
  /// A send has ended, however it did. Its result is yet to be recorded.
  void sent(Lease& lease, Seconds took, bool is_delivered);
  /// Takes in what a failed send has shown about its recipient, before the send is `finished`.
  void note_health(RecipientId recipient, const Health& health, Seconds now);
  /// Resumes the recipients that have not asked for their pause.
  void end_optional_pauses();
  /// Whether a send that has been recorded may keep its slot for the recipient's next message.
  [[nodiscard]] bool may_continue(const Lease& lease) const noexcept;
  /// Reuses the lease and its slot for the recipient's next message, which its owner has just claimed.
  void continue_with(Lease& lease, std::string message_id);
  /// Ends a send, and returns the leases to release: its own, or those that it holds back.
  [[nodiscard]] Leases finished(Lease& lease, Outcome outcome);

  // -- recording deliveries in batches
  /// Adds a delivery to the batch. With `may_overlap`, a waiting message can have its slot before it is recorded.
  void add_to_batch(Lease& lease, bool may_overlap);
  [[nodiscard]] bool has_batch() const noexcept { return !batch_.empty(); }
  /// Whether the batch should be recorded at once. Otherwise the caller should wait a moment for more deliveries.
  [[nodiscard]] bool is_batch_urgent() const;
  /// Returns the batch, which the caller must pass to the store before its next claim. That claim can then name the
  /// batch's recipients, and share the commit.
  [[nodiscard]] Leases take_batch();

  // -- leases
  /// Returns every waiting lease, to be released.
  [[nodiscard]] Leases drain();
  /// Returns the leases of the recipients that wait for a slot, to be released and claimed again later.
  [[nodiscard]] Leases withdraw_prefetched();
  /// Forgets leases that the caller has released, or has left to expire.
  void released(const Leases& leases);
  /// Takes in a renewal, which may be late for some of its leases. Where order is kept, what waited behind a lost
  /// message is released, because its new owner needs the rest too.
  [[nodiscard]] Lost renewed(const Leases& kept, const Leases& not_kept, Seconds until);

 private:
  /// The leases of one recipient: those that wait, and the number in each later phase.
  struct Recipient {
    std::deque<Lease*> waiting;
    Count in_flight = 0;  ///< those that have a slot
    Count overlapped = 0;
    Count releasing = 0;
    Count acknowledging = 0;         ///< of `in_flight` and `overlapped`
    bool was_claimed_ahead = false;  ///< a claim has named it since its leases began `acknowledging`
    bool had_suspect = false;
    OnlineMark online_mark = 0;  ///< the one with which it was claimed

    [[nodiscard]] Count leases() const noexcept { return std::ssize(waiting) + in_flight + overlapped + releasing; }
  };

  /// What a claim has returned for one recipient.
  struct Found {
    Count returned = 0;
    Count added = 0;
    Count bytes = 0;  ///< of those returned
    bool ends_with_retry = false;
  };

  // claiming.cpp
  [[nodiscard]] std::optional<ClaimPlan> next_plan(Count max_named) const;
  [[nodiscard]] Count free_bytes() const noexcept { return kLeasedBytes - leased_bytes_; }
  [[nodiscard]] Count bytes_for_each(Count recipients) const noexcept;
  [[nodiscard]] LinkedMap<RecipientId, OnlineMark> claimable(Count max_count) const;
  [[nodiscard]] bool is_claimable(RecipientId recipient, OnlineMark online_mark) const;
  void begin_named_claim(ClaimPlan& plan);
  void begin_scan(ClaimPlan& plan);
  [[nodiscard]] ClaimPlan end_claim();
  [[nodiscard]] bool add(Lease& lease, Seconds until, Seconds now, Leases& reclaimed);
  void note_rounds(const ClaimPlan& plan, const LinkedMap<RecipientId, Found>& found, Seconds now);
  void note_suspects(const std::vector<Claim::Suspect>& suspects);

  // schedule.cpp
  void mark_recalled(const Recall& recall);
  void withdraw_recalled(RecipientId recipient, Leases& release);
  /// An equal share of the slots for the recipients that have messages to send, rounded up.
  [[nodiscard]] Count slots_for_each() const noexcept;
  /// Whether a further send to the recipient leaves enough slots for those that have no send running.
  [[nodiscard]] bool leaves_room(const Recipient& state) const noexcept;
  /// If the recipient's first waiting message must not be sent now, withdraws what follows from that and returns true.
  [[nodiscard]] bool withdraw_if_barred(RecipientId recipient, Seconds now, Started& started);
  void begin_send(RecipientId recipient, Seconds now, Started& started);
  [[nodiscard]] Count free_stalled_slots() const;
  void update_hold(RecipientId recipient, bool was_held);
  void drop_twin(const Lease& done);
  /// Moves the recipient's waiting leases that `is_selected` to the phase `releasing`, and appends them to `release`.
  template <class Predicate>
  void withdraw_if(RecipientId recipient, Leases& release, Predicate is_selected);
  void withdraw_all(RecipientId recipient, Leases& release);
  void forget(Lease& lease);
  /// Puts a recipient into the round robin if it can send, and forgets it if it has no lease.
  void update(RecipientId recipient);

  Config config_;
  Holds holds_;
  Isolation isolation_;
  Prefetch prefetch_;
  Rounds rounds_;

  LinkedMap<Lease*> leases_;
  std::unordered_map<std::string, Lease*> latest_;  ///< the newest lease for each message id
  Leases gone_;
  LinkedMap<RecipientId, Recipient> recipients_;
  LinkedMap<RecipientId> ready_;  ///< the recipients that can send now, in round-robin order
  std::vector<RecipientId>
      skipped_;  ///< those that `start` took out of it, since they have their share or a suspect waits
  Count in_flight_ = 0;
  Count overlapped_ = 0;
  Count leased_bytes_ = 0;
  Count mean_bytes_ = 0;  ///< of the messages of the last claim that found any
  Seconds last_start_{};
  Leases batch_;
  bool is_batch_awaited_ = false;  ///< one of its recipients has nothing else to send until it is recorded

  LinkedMap<RecipientId, OnlineMark> changed_;  ///< the recipients that may have unclaimed messages
  OnlineMark online_mark_ = 0;
  std::string cursor_;
  int scans_left_ = 1;  ///< including the one in progress
  bool last_was_named_ = false;
  std::optional<Seconds> next_due_;

  std::optional<ClaimPlan> plan_;           ///< the claim in progress; the following fields belong to it
  std::vector<RecipientId> claimed_ahead_;  ///< the named recipients that still had leases
  std::unordered_map<std::string, Generation> done_during_claim_;
  std::vector<Recall> recalls_during_claim_;
};

}  // namespace peercore::outbox
