#pragma once

#include <cstddef>
#include <cstdint>
#include <limits>
#include <map>
#include <memory>
#include <optional>
#include <random>
#include <set>
#include <span>
#include <string_view>
#include <utility>
#include <vector>

#include "peercore/base/clock.hpp"

namespace peercore::routing {

/// Decides which agent gets each job of a router, and which waiting call gets each free slot.
///
/// A *fleet* is the agents with one capability, and has a *line* of waiting calls. An agent may be in several fleets.
/// It has *room* while its running sends, over all fleets, are below its limit. Each member of a fleet has a tier:
///
///   Tier      Entered by                               Gets a job
///   ready                                              if it has room and the fewest running sends
///   unknown   a listing in which `is_known` is false   likewise, if no agent is ready
///   suspect   `suspect`, after it was not reached      likewise, if none is above, but no call waits for it
///   blocked   `block`, while its breaker is open       never
///   ejected   `eject`, after it failed several jobs    only if all are ejected, since it would fail the job for good
///
/// A call waits for a full agent of a better tier instead of using one of a worse tier. Once `next_grant` has returned
/// nothing, no call waits in line while an agent that is worth waiting for has room. So take all grants after every
/// change, before the next `choose`, and no call overtakes another.
///
/// An agent may *throttle* one job, such as that of a tenant over its quota, and still take others. The line would
/// give that job straight back, so it waits *aside*. The first job aside gets any agent with room that has not
/// throttled it. Some agents throttle because they are full, so it is also *offered* the slot of each successful send.
/// In both cases, a call in line with an earlier place goes first.
///
/// Up to `kMaxRotation` members of a fleet take turns, so that their connections stay open. The others are *spares*,
/// which get jobs while those are busier. A member that fails leaves the rotation, and a spare takes its place.
///
/// A job with an *affinity* goes by rendezvous hashing instead: among all members of the best tier that have room, to
/// the one with the highest score for it. Its choice costs O(n).
///
/// A send costs O(log n) for each fleet that its agent is in. Times are one clock's, any epoch. Not thread-safe.
class Balancer {
 public:
  using AgentId = std::uint32_t;
  using FleetId = std::uint32_t;
  /// From one increasing sequence. A send has one, and a call's place has the first that the call has got.
  using Number = std::uint64_t;

  /// Of an agent's id, or of a job's affinity. Gateways of different releases must agree, so it can never change.
  using Hash = std::uint64_t;
  [[nodiscard]] static Hash hash_of(std::string_view text) noexcept;

  static constexpr std::size_t kMaxRotation = 32;
  /// A job that so many agents have throttled tries no further one.
  static constexpr std::size_t kMaxThrottlers = 32;
  static constexpr Seconds kRampStep{0.1};
  static constexpr std::uint32_t kUnlimited = std::numeric_limits<std::uint32_t>::max();

  /// Ends what has expired by `now`. The other methods go by the latest time that was given here.
  void advance(Seconds now);
  /// When `advance` will next change something.
  [[nodiscard]] std::optional<Seconds> next_expiry() const noexcept;

  // Agents and fleets. The ids are small, and are used again.

  [[nodiscard]] AgentId add_agent(Hash name);
  /// Removes the agents that are in no fleet and have no running send, and returns them.
  [[nodiscard]] std::vector<AgentId> remove_unused_agents();
  /// `seed` decides which members of a large fleet take turns.
  [[nodiscard]] FleetId add_fleet(std::uint64_t seed);
  /// No call may be waiting for it.
  void remove_fleet(FleetId id);
  /// Forgets all that the agent's failures have shown, because it has a new endpoint. Its sends go on counting.
  void renew_agent(AgentId id);

  struct Listed {
    AgentId agent = 0;
    std::uint32_t capacity = kUnlimited;
    bool is_known = true;  ///< false: only the registry has its address, which the sender cannot use

    bool operator==(const Listed&) const = default;
  };
  /// Replaces the members with those of a registry's listing, and returns whether that differs from the last one.
  /// Members that stay keep their state.
  bool set_members(FleetId id, std::span<const Listed> listing);
  [[nodiscard]] std::size_t size(FleetId id) const noexcept { return fleets_[id]->members.size(); }
  [[nodiscard]] std::size_t count_ejected(FleetId id) const noexcept { return fleets_[id]->ejected; }
  [[nodiscard]] bool is_member(FleetId fleet, AgentId agent) const noexcept;
  /// Whether a member is worth waiting for. Otherwise the fleet has an *outage*.
  [[nodiscard]] bool has_prospect(FleetId id) const noexcept { return has_prospect(*fleets_[id]); }
  /// Whether another member could take this agent's jobs. One that was not reached counts again after a success.
  [[nodiscard]] bool has_substitute(FleetId fleet, AgentId agent) const noexcept;

  // Choosing.

  /// The last two ignore limits, so a call never waits. Their first attempt also ignores the tiers.
  enum class Policy : std::uint8_t { least_busy, first, round_robin };
  struct Request {
    Policy policy = Policy::least_busy;
    bool is_retry = false;
    std::span<const AgentId> tried{};  ///< sorted; not chosen again
    /// The call gives up after this attempt. It then prefers an agent whose last send succeeded, or one of `trusted`.
    bool is_last = false;
    std::span<const AgentId> trusted{};  ///< sorted
    std::optional<Hash> affinity{};      ///< only with `least_busy`
    bool outlasts_outage = false;        ///< it does not pass the calls that wait for an outage to end
  };
  /// A send that counts as running until `end_send`.
  struct Send {
    AgentId agent = 0;
    Number number = 0;
  };
  struct Choice {
    std::optional<Send> send{};
    bool should_wait = false;  ///< without a send: an agent will get room, so the call should `join` the line
  };
  [[nodiscard]] Choice choose(FleetId id, const Request& request);

  // Waiting.

  [[nodiscard]] Number next_number() noexcept { return ++numbers_; }
  /// The lowest place is served first.
  struct Place {
    std::int64_t priority = 0;
    Number number = 0;

    auto operator<=>(const Place&) const = default;
  };
  struct Waiter {
    std::optional<Hash> affinity{};
    bool outlasts_outage = false;
    std::vector<AgentId> throttlers{};  ///< sorted; with any, the call waits aside
    bool takes_offers = true;           ///< only while it waits aside
  };
  void join(FleetId id, Place place, Waiter waiter);
  void leave(FleetId id, Place place) noexcept;
  [[nodiscard]] bool has_waiters(FleetId id) const noexcept { return !fleets_[id]->waiters.empty(); }
  struct Grant {
    Place place;
    std::optional<Send> send{};  ///< none: an outage has begun, which the call does not outlast
    bool was_aside = false;
  };
  /// Removes the first call that need not wait any longer.
  [[nodiscard]] std::optional<Grant> next_grant();

  // Outcomes. Report what a send has shown before `end_send`, which may give its slot to another call.

  /// Counts a send whose agent was not chosen here.
  void begin_send(AgentId id);
  void end_send(AgentId id, bool succeeded);
  /// Whether a send has succeeded there since the send `number` began. A refusal of the latter may then be older than
  /// the free slot.
  [[nodiscard]] bool has_succeeded_since(AgentId id, Number number) const noexcept {
    return agents_[id].last_success >= number;
  }
  /// The agent has turned the running send `number` away. Its limit is the other sends that run there. From `until` on,
  /// the limit grows by 1, 2, 4 and so on every `kRampStep`: a server that counts connections refuses a whole burst.
  void refuse(AgentId id, Number number, Seconds until);
  /// As a refusal, but its limit is 0, however many sends end meanwhile.
  void pause(AgentId id, Seconds until);
  void suspect(AgentId id, Seconds until);
  void block(AgentId id, Seconds until);
  /// Only from this fleet. An `until` in the past ends the ejection.
  void eject(FleetId fleet, AgentId agent, Seconds until);
  /// A mark for whoever counts errors, and so needs to learn of this member's next success. It affects no choice.
  void set_has_errors(FleetId fleet, AgentId agent, bool has_errors) noexcept;
  [[nodiscard]] bool has_errors(FleetId fleet, AgentId agent) const noexcept;

 private:
  static constexpr Seconds kLongAgo{-std::numeric_limits<double>::infinity()};

  enum class Tier : std::uint8_t { ready, unknown, suspect, blocked, ejected };
  /// A member's place in its fleet's order of preference. The lowest is the best.
  struct Key {
    Tier tier = Tier::ready;
    bool is_full = false;
    std::uint32_t running = 0;
    bool is_spare = false;
    std::uint64_t order = 0;  ///< the member's last turn, or its rank if it is a spare
    std::uint32_t index = 0;  ///< in `Fleet::members`

    auto operator<=>(const Key&) const = default;
  };
  using Keys = std::set<Key>;

  struct Member {
    AgentId agent = 0;
    Hash name = 0;
    std::uint32_t position = 0;  ///< in the listing
    bool is_known = true;
    bool is_spare = true;
    bool has_errors = false;
    bool is_ejected = false;  ///< as of its key
    Number last_turn = 0;
    std::uint64_t rank = 0;  ///< orders the spares: by position in a small fleet, else at random, and failed ones last
    Seconds ejected_until = kLongAgo;
    Keys::iterator key{};
  };
  struct Fleet {
    explicit Fleet(std::uint64_t seed) : random(static_cast<std::minstd_rand::result_type>(seed)) {}

    std::vector<Listed> listing;
    std::vector<Member> members;  ///< as listed, without duplicates
    Keys keys;
    std::size_t rotation = 0;  ///< members that are no spares
    std::size_t ejected = 0;   ///< members that are ejected
    /// No spare is tried before then while the rotation has an idle member, since the spare may be down too.
    Seconds grow_after = kLongAgo;
    std::size_t next_first = 0;  ///< of a round robin
    std::size_t retries = 0;     ///< likewise. They rotate separately, or the agent after a failed one would get all.
    /// The sets index the waiters. Each waiter is in either `line` or `aside`.
    std::map<Place, Waiter> waiters;
    std::set<Place> line;
    std::set<Place> aside;
    std::set<Place> offer_takers;
    std::set<Place> ended_by_outage;
    std::minstd_rand random;
  };
  struct Membership {
    Fleet* fleet;
    std::uint32_t index;
  };
  struct Agent {
    bool exists = true;
    Hash name = 0;
    bool last_succeeded = false;
    std::uint32_t running = 0;
    std::uint32_t capacity = kUnlimited;
    std::uint64_t refusal_limit = kUnlimited;
    std::uint64_t ramp = 0;   ///< what the limit grows by at `limited_until`
    Number last_success = 0;  ///< the latest number when a send last succeeded
    Seconds limited_until = kLongAgo;
    Seconds suspect_until = kLongAgo;
    Seconds blocked_until = kLongAgo;
    std::optional<Seconds> expiry{};  ///< its entry in `expiries_`
    std::vector<Membership> memberships{};
  };

  /// A waiting call that can be served now.
  struct Turn {
    Fleet* fleet;
    Place place;
    std::optional<Keys::iterator> member{};  ///< for a call aside
  };

  [[nodiscard]] static bool is_worth_waiting_for(Tier tier) noexcept;
  [[nodiscard]] static bool has_prospect(const Fleet& fleet) noexcept;
  [[nodiscard]] Member* find_member(const Fleet& fleet, AgentId id) const noexcept;
  [[nodiscard]] Key key_of(Fleet& fleet, std::uint32_t index);
  void update_keys(AgentId id);
  void update_expiry(AgentId id);
  void limit(AgentId id, std::uint32_t sends, Seconds until);
  void raise_limit(Agent& agent) const noexcept;
  void on_deadline_changed(AgentId id);

  [[nodiscard]] Choice choose_least_busy(Fleet& fleet, const Request& request);
  [[nodiscard]] Choice choose_in_order(Fleet& fleet, const Request& request);
  [[nodiscard]] static Keys::iterator best_untried(Fleet& fleet, std::span<const AgentId> tried);
  [[nodiscard]] Keys::iterator first_choice(Fleet& fleet) const;
  [[nodiscard]] static Keys::iterator random_among_equals(Fleet& fleet, Keys::iterator best, const Request& request);
  [[nodiscard]] Keys::iterator most_promising(Fleet& fleet, const Request& request) const;
  [[nodiscard]] static Keys::iterator highest_score(Fleet& fleet, Keys::iterator best, Hash affinity,
                                                    std::span<const AgentId> tried);
  [[nodiscard]] Send send_to(Fleet& fleet, std::uint32_t index);

  [[nodiscard]] std::optional<Turn> first_turn() const;
  void remove_waiter(Fleet& fleet, Place place) noexcept;

  Seconds now_ = kLongAgo;
  Number numbers_ = 0;
  std::vector<Agent> agents_;
  std::vector<AgentId> free_agents_;
  std::vector<std::unique_ptr<Fleet>> fleets_;
  std::vector<FleetId> free_fleets_;
  std::vector<Fleet*> with_waiters_;
  std::optional<AgentId> offered_;  ///< a send has succeeded there, and `next_grant` has not given its slot away yet
  std::set<std::pair<Seconds, AgentId>> expiries_;  ///< each agent's earliest deadline that has not passed
};

}  // namespace peercore::routing
