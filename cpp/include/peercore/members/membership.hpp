#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "peercore/base/clock.hpp"
#include "peercore/members/frame.hpp"
#include "peercore/members/table.hpp"

namespace peercore::members {

/// What the driver has to do, in this order.
struct Effects {
  std::vector<std::pair<Id, std::string>> frames;  ///< Those for one peer must arrive in order.
  std::set<Id> changed;                            ///< These members have changed, or are forgotten.
  /// True: the peer has become a neighbour. False: it has ceased to be one, or the attempt has failed.
  std::vector<std::pair<Id, bool>> neighbours;
  std::vector<Id> dials;    ///< Each needs a call of `on_link`, also if the link is open already.
  std::vector<Id> overdue;  ///< Frames to or from these may be stuck behind other traffic; see `on_heard`.
  Seconds next_poll{};      ///< `poll` is due again after this time.
};

/// One run of one member: SWIM (Das et al., 2002) with Lifeguard (Dadgar et al., 2018).
/// See docs/advanced/membership.md.
///
/// It does no I/O, and is not thread-safe. Call `advance` before a batch of events, and `poll` after it.
///
/// Unlike SWIM it runs on reliable links to a few neighbours. So news is flooded once and not repeated, and only
/// neighbours are probed. Nobody takes another's word that a silent member is dead: each runs the timeout itself.
class Membership {
 public:
  struct Host {
    /// Verifies a record that a peer has sent; null refuses it. It may call `expel`, `remember` and `set_record`.
    std::function<RecordPtr(std::string_view bytes)> open;
    /// Signs this member's record again, with a higher version, and with a rank above `other_rank` unless that is 0.
    std::function<RecordPtr(std::uint64_t other_rank)> sign;
    /// Whether a member that is not living stays in the table.
    std::function<bool(const Id&)> keeps;
  };
  struct Counters {
    std::uint64_t probes = 0;
    std::uint64_t refutations = 0;
    std::uint64_t repairs = 0;
  };

  Membership(Host host, const RecordPtr& own, Seconds now);

  /// Moves the internal clock, which skips the time for which the driver was blocked.
  void advance(Seconds now);
  [[nodiscard]] Effects poll();

  /// Returns false if the frame is malformed, or a record in it is not the one that was announced.
  [[nodiscard]] bool on_frame(const Id& from, std::string_view frame);
  /// A link is open; or it has closed, or could not be opened.
  void on_link(const Id& peer, bool up);
  /// The member's address has refused a connection, after its link was lost.
  void on_refused(const Id& peer);
  /// The peer has shown in another way than by a frame that it runs.
  void on_heard(const Id& peer);

  void set_record(const RecordPtr& own);
  /// Takes a record that says nothing about whether its member runs.
  void remember(const RecordPtr& record);
  void expel(const Id& id);
  /// Tells the neighbours. Only one `poll` may follow.
  void leave();

  /// Whether a greeting could add something: the peer is not known to be alive, or the ring is broken here.
  [[nodiscard]] bool is_worth_greeting(const Id& peer) const;
  /// Asks a peer to be a neighbour. `force` ends a disconnection on both sides.
  void greet(const Id& peer, bool force = false);
  void set_disconnected(const Id& peer, bool is_disconnected);
  [[nodiscard]] bool is_disconnected(const Id& peer) const { return disconnected_.contains(peer); }

  /// The record of a newer run with this key, or null. While there is one, this run stands by without neighbours.
  [[nodiscard]] const RecordPtr& newer_run() const noexcept { return newer_run_; }
  /// The record of the run that this one has displaced, or null.
  [[nodiscard]] const RecordPtr& predecessor() const noexcept { return predecessor_; }
  /// Ends standing by. If the newer run is still alive, the first neighbour will say so.
  void resume();

  [[nodiscard]] const Table& table() const noexcept { return table_; }
  [[nodiscard]] const Member& own() const { return table_.all().at(id_); }
  [[nodiscard]] bool is_in_contact(const Id& peer) const { return contacts_.contains(peer); }
  [[nodiscard]] std::optional<Seconds> round_trip(const Id& peer) const;
  [[nodiscard]] const Counters& counters() const noexcept { return counters_; }

 private:
  /// A contact moves down this table until it is dropped. A hello from the peer restarts it at `exchanging`.
  enum class Phase : std::uint8_t {
    dialling,    ///< Waits for a link.
    greeted,     ///< Has been sent a hello, and owes a welcome.
    exchanging,  ///< The tables are being compared, until the ack of the first ping. A broken link now accuses it.
    neighbour,   ///< Is probed regularly.
  };
  /// Each timeout moves a probe down this table. Hearing of the peer ends it.
  enum class Probe : std::uint8_t {
    none,
    direct,    ///< The peer has been pinged.
    indirect,  ///< Other neighbours have been asked to ping it.
    failed,    ///< It has been accused as a suspect.
  };

  /// A neighbour, or a peer that is becoming one.
  struct Contact {
    Phase phase = Phase::dialling;
    Probe probe = Probe::none;
    bool force = false;
    bool is_wanted = true;
    std::uint32_t mismatches = 0;  ///< How many digests in a row differed from ours.
    std::uint32_t serial = 0;      ///< The number of the ping that awaits its ack
    Seconds heard_at{};
    Seconds probed_at{};
    std::optional<Seconds> pinged_at{};  ///< When that ping was sent.
    std::optional<Seconds> round_trip{};
    std::set<Id> askers{};  ///< They wait to hear that it responds.
  };
  struct Outbox {
    std::map<Id, bool> news;  ///< true: with the record
    std::vector<Item> items;
    RecordPtr predecessor;  ///< The run that the receiver has displaced.
    bool is_urgent = false;
    bool has_summary = false;
  };
  struct Retry {
    int failures = 0;
    Seconds failed_at{};
    Seconds due{};
  };

  // membership.cpp
  void on_item(const Id& from, const Item& item);
  void send(const Id& to, const Item& item);
  void tell(const Id& to, const Id& about, bool with_record);
  void write(const Id& to, const Outbox& outbox);

  // news.cpp
  [[nodiscard]] bool on_news(const Id& from, const Item& news);
  [[nodiscard]] bool needs_record(const Id& from, const Item& news);
  void take_record(const Id& from, const RecordPtr& record, State state);
  void merge(const Id& from, const Member& known, State state);
  void correct(const Id& from, const Member& known, const State& stale);
  void on_own_news(const Id& from, const State& state);
  void on_newer_run(const Id& from, const RecordPtr& record, State state);
  void store(const Member& member);
  void spread(const Id& about, const Id& except, bool with_record);
  void compare_digest(const Id& from, Contact& contact, std::uint32_t digest);
  void send_differences(const Id& to, std::string_view digests);
  void forget_departed();
  void evict();

  // neighbours.cpp
  void on_greeting(const Id& from, const Item& item);
  void on_exchanged(const Id& peer, Contact& contact);
  void introduce(const Id& to, const Item& greeting);
  void tell_doubts(const Id& to);
  void part(const Id& peer);
  void drop(const Id& peer);
  void choose_neighbours();
  bool want_successors(const Id& start, int count);
  void offer_to_part(const Id& peer, const Contact& contact);
  [[nodiscard]] bool is_neighbour(const Id& peer) const;
  [[nodiscard]] Status status_of(const Id& id) const;

  // detection.cpp
  void probe(const Id& peer, Contact& contact);
  void on_ack(const Id& from, Contact& contact, std::uint32_t serial);
  void start_probes();
  void follow_probe(const Id& peer, Contact& contact);
  void accuse(const Id& id, Status status);
  void expire_suspicions();
  [[nodiscard]] Seconds suspicion_timeout(const Member& member) const;
  void plan_roll_call(bool soon);
  void call_roll();
  void doubt_all();

  Host host_;
  Id id_;
  Table table_;
  std::map<Id, Contact> contacts_;
  std::map<Id, Outbox> outboxes_;
  std::map<Id, Retry> retries_;
  std::map<Id, bool> suspects_;  ///< true: its address refuses connections
  std::set<Id> disconnected_;
  RecordPtr newer_run_;
  RecordPtr predecessor_;
  Effects effects_;
  Counters counters_;

  bool has_joined_ = false;
  bool has_successors_ = false;  ///< The members that follow this one in the ring are its neighbours.
  bool must_choose_ = false;
  int ill_health_ = 0;  ///< Lifeguard's local health multiplier
  Seconds slowest_round_trip_{};

  Seconds driver_time_;
  Seconds now_{};
  Seconds heard_at_{};
  Seconds departure_at_{};
  Seconds tick_due_{};
  Seconds news_due_{};
  Seconds probe_due_{};
  Seconds sweep_due_{};
  Seconds roll_call_due_ = Seconds::max();
};

}  // namespace peercore::members
