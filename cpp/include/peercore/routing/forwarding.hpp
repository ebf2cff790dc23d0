#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "peercore/crypto/siphash.hpp"
#include "peercore/routing/forwarded_ids.hpp"
#include "peercore/routing/held_messages.hpp"
#include "peercore/routing/hop_lane.hpp"
#include "peercore/routing/multi_hop_message.hpp"
#include "peercore/routing/route_cache.hpp"
#include "peercore/routing/route_learning.hpp"

namespace peercore::routing {

/// How a node forwards.
struct ForwardingConfig {
  std::int64_t max_queue_size = 1000;  ///< without the messages that wait for other, failing hops, or for a route
  std::int64_t default_ttl_s = 3600;   ///< also the maximum for incoming messages
  std::int32_t max_hops = 10;          ///< also the maximum for incoming messages
  std::int32_t max_retries = 3;        ///< maximum number of sends of a message
  Seconds first_delay{1.0};            ///< after the first failure; doubled by each further one
  Seconds max_delay{60.0};
  Seconds confirm_timeout{30.0};  ///< after which a message that is not confirmed is resent
  /// How many sends of such a message a hop may accept. Sends that fail count only towards `max_retries`.
  std::int32_t max_accepted_sends = HopMessage::kNoRetryLimit;
  Seconds remember{3600.0};  ///< how long the ids of seen messages are kept
  std::size_t max_remembered = 100'000;
  Seconds route_max_age{3600.0};
  bool clamp_incoming = true;       ///< false: an incoming message's own ttl and max_hops hold, whatever they are
  bool has_copies = false;          ///< a message is sent once it is `copied`; `gone` reports when the copy can go
  bool sign_confirmations = false;  ///< list this node's confirmations in `unsigned_confirmations`
  bool keep_forwarded = false;      ///< messages handed over stay in the queue until they expire, as in v1.2
  bool single_attempt = false;      ///< a failed send is not retried, as in v1.2
  bool v1_2 = false;                ///< routes are replaced by strictly better ones only
  crypto::HashKey hash_key{};
};

/// The outcome of an incoming message. All but the first three are drops, each with a counter.
enum class Arrival : std::uint8_t {
  queued,     ///< goes on to the next hop
  local,      ///< is for this node: hand it to its handler, then call `handled`
  confirmed,  ///< was the confirmation of a message of ours
  duplicate,
  loop,
  ttl,
  hops,
  no_route,
  no_handler,
  handler_error,
  malformed,
  queue_full,
  unauthenticated,
};
inline constexpr std::size_t kArrivals = static_cast<std::size_t>(Arrival::unauthenticated) + 1;
[[nodiscard]] std::string_view name_of(Arrival arrival) noexcept;

/// The next hop's response to a message.
enum class HopResponse : std::uint8_t {
  accepted,     ///< a v1.2 node took it
  accepted_ex,  ///< a native node took it, and will send a confirmation
  declined,     ///< not now: no route there, or its queue is full
  refused,      ///< never
  unreachable,  ///< no response
  error,        ///< as `unreachable`, but the message itself may be the cause
  unsent,       ///< the send was cancelled, which does not count as an attempt
};

/// How a message of ours ended whose sender waits for a confirmation.
struct Confirmation {
  std::string id;
  bool delivered = false;
  std::string_view reason;  ///< why not: "expired", "failed", "unconfirmed" or "refused"
};

/// One node's part in store-and-forward delivery over several hops: the state machine behind MultiHopRouter.
///
/// Messages, responses and time come in; `serve` and `take` say what to send to whom. Each next hop has its own FIFO
/// lane, so an unreachable one delays no other. The driver owns a lane from `serve` until `take` returns nothing. Not
/// thread-safe.
///
/// Differences from v1.2: a failed send is retried, a forwarded message leaves the queue, a message has an absolute
/// deadline and a separate hop limit, visited hops are not chosen again, and a message that loses its route waits for
/// another.
class Forwarding {
 public:
  /// Limits for incoming messages: elements of a path, bytes of an id and of a signature.
  static constexpr std::size_t kMaxPathLength = 64;
  static constexpr std::size_t kMaxIdBytes = 512;
  static constexpr std::size_t kMaxSignatureBytes = 1024;
  /// Extra room for confirmations beyond `max_queue_size`; without it, delivered messages would be resent.
  static constexpr std::int64_t kConfirmationsBeyond = 64;
  /// The limit on all messages, as a multiple of `max_queue_size`. The last share is kept for the hops that work.
  static constexpr std::int64_t kQueueShares = 4;

  struct Counters {
    std::uint64_t forwarded = 0;
    std::uint64_t delivered = 0;
    std::uint64_t failed = 0;
    std::uint64_t expired = 0;
    std::uint64_t refused = 0;  ///< messages of the application that were not queued
    std::array<std::uint64_t, kArrivals> arrivals{};
  };

  Forwarding(std::string own_id, const ForwardingConfig& config);
  Forwarding(const Forwarding&) = delete;
  Forwarding& operator=(const Forwarding&) = delete;
  ~Forwarding() = default;

  // -- messages of the application

  /// Why a message would not be taken: "no_route", "queue_full", "ttl"; empty when it would. Counts refusals.
  [[nodiscard]] std::string_view refusal(std::string_view destination, std::int64_t ttl_s, Moment now);
  /// Counts a refusal for a reason of the caller's.
  void count_refused() noexcept { ++counters_.refused; }
  /// Queues a message. `payload`: JSON text. `confirm`: its end is reported in `confirmations`.
  const HopMessage& submit(std::string_view destination, std::string_view payload, std::int64_t ttl_s, bool confirm,
                           Moment now);
  /// Loads a stored message. One that was in flight is sent again.
  void restore(HopMessage message, Moment now);
  /// A queued message is on disk now, so it may be sent (`has_copies`).
  void copied(std::string_view id, Moment now);
  /// Drops a message that could not be stored; it may be received again.
  void withdraw(std::string_view id);
  /// Signs a message that was submitted just now, or is one of `unsigned_confirmations`.
  void sign(std::string_view id, std::string signature);

  // -- incoming messages

  /// Whether a message of this id has passed: the quickest check, before anything else of it is read.
  [[nodiscard]] bool seen(std::string_view id) const noexcept { return passed_.contains(key(id)); }
  /// `message`: as it came, with the path that it had; `expires_us` 0 when it told none. It is moved from only when it
  /// is `queued`.
  Arrival receive(HopMessage& message, std::string_view sender, Moment now);
  /// The handler of a `local` message has ended. `how`: `local`, or why it failed; then it may be received again.
  void handled(std::string_view id, Arrival how, Moment now);
  /// A confirmation has come: `by` is the node that has the message. False when none of ours is meant.
  bool confirm(std::string_view id, std::string_view by, Moment now);
  void count(Arrival arrival) noexcept { ++counters_.arrivals[static_cast<std::size_t>(arrival)]; }

  // -- next hops

  /// True, once, when a message can be sent earlier than `next_due` said last: the driver has to wake up.
  [[nodiscard]] bool wants_service() noexcept { return std::exchange(wants_service_, false); }
  /// Lanes that have something to send now. Each is the caller's until `take` gives nothing.
  [[nodiscard]] std::vector<std::string> serve(Moment now);
  /// When `serve` or `tick` has something to do next.
  [[nodiscard]] Seconds next_due(Moment now) noexcept;

  struct Taken {
    std::string id;    ///< for `settle`
    std::string wire;  ///< JSON text
  };
  /// The next messages for a hop, up to `max_count` and about `max_bytes`. None: the lane is released.
  [[nodiscard]] std::vector<Taken> take(std::string_view hop, std::size_t max_count, std::size_t max_bytes, Moment now);
  /// The message that `take` would begin with; nothing: the lane is released.
  [[nodiscard]] std::optional<std::string> first_waiting(std::string_view hop, Moment now);
  /// Takes one message out of order, whose next hop is then in `hop`; nothing if it cannot be sent.
  [[nodiscard]] std::optional<Taken> take_one(std::string_view id, std::string& hop, Moment now);
  void settle(std::string_view hop, std::string_view id, HopResponse response, Moment now);
  /// Releases a lane whose send was cancelled: its messages are sent again.
  void release(std::string_view hop, Moment now);
  /// The same for every lane.
  void release_all(Moment now);
  /// Changes the key of new ids: a forked child must not repeat its parent's.
  void rekey(const crypto::HashKey& key) noexcept { config_.hash_key = key; }
  /// Expires messages, resends unconfirmed ones, and forgets old ids and routes.
  void tick(Moment now);

  // -- routes

  bool add_route(std::string_view destination, Route route, Moment now);
  void remove_route(std::string_view destination, Moment now);
  /// Adds or withdraws advertised routes. Routes that the application added stay.
  void learn(const std::vector<LearntRoute>& changes, Moment now);
  [[nodiscard]] const RouteCache& routes() const noexcept { return routes_; }

  // -- state

  [[nodiscard]] std::vector<Confirmation> confirmations() { return std::exchange(confirmations_, {}); }
  /// Copied messages that were forwarded or ended since the last call, and how (`has_copies`).
  [[nodiscard]] std::vector<std::pair<std::string, HopStatus>> gone() { return std::exchange(gone_, {}); }
  /// Ids of the confirmations that were made since the last call (`sign_confirmations`).
  [[nodiscard]] std::vector<std::string> unsigned_confirmations() { return std::exchange(unsigned_confirmations_, {}); }
  [[nodiscard]] const HopMessage* find(std::string_view id) const;
  /// In the order in which they came.
  [[nodiscard]] std::vector<const HopMessage*> messages() const;
  /// What `restore` takes, as the storage file has it: a JSON object. Nothing for an unknown id.
  void append_message(std::string_view id, std::string& out) const;
  [[nodiscard]] std::size_t size() const noexcept { return held_.size(); }
  [[nodiscard]] const Counters& counters() const noexcept { return counters_; }
  [[nodiscard]] const ForwardedIds& passed() const noexcept { return passed_; }
  [[nodiscard]] const std::string& own_id() const noexcept { return own_id_; }
  [[nodiscard]] const ForwardingConfig& config() const noexcept { return config_; }
  void set_max_queue_size(std::int64_t size) noexcept { config_.max_queue_size = size; }
  void set_default_ttl(std::int64_t seconds) noexcept { config_.default_ttl_s = seconds; }
  /// Counts every change of what a file would hold.
  [[nodiscard]] std::uint64_t version() const noexcept { return version_; }

 private:
  /// Where a held message is on its way. `stage_of` derives it from the message's lane and status.
  // Stage        Lane            Status      `Held::due`            Next
  // uncopied     `uncopied_`     pending     unused                 queued or stranded, once it is `copied`
  // stranded     `stranded_`     pending     end of its back-off    queued, once there is a route
  // queued       its next hop's  pending     end of its back-off    in_flight at `take`; stranded without a route
  // in_flight    its next hop's  forwarding  unused                 accepted: unconfirmed, listed or ended;
  //                                                                 otherwise queued or stranded for a retry, or ended
  // unconfirmed  `unconfirmed_`  forwarding  when it is resent      queued or stranded when due, or ended
  // listed       `listed_`       not pending when it is dropped     dropped when due
  //
  // In any stage but listed, a message also ends at its deadline or by a confirmation. `finish` then drops it, or lists
  // it with `keep_forwarded`. With `single_attempt`, a failed send leads to unconfirmed or listed instead of a retry.
  // `take_one` moves a message from any stage but uncopied to in_flight.
  enum class Stage : std::uint8_t { uncopied, stranded, queued, in_flight, unconfirmed, listed };

  struct ConfirmTo {  // a message whose sender wants to know that it has arrived
    std::string original_sender;
    std::vector<std::string> via;  // the way back
  };

  /// Whether there is room for a message to any hop. `beyond`: the message's allowance above the limits.
  [[nodiscard]] bool has_room(std::int64_t beyond = 0) const noexcept {
    return static_cast<std::int64_t>(held_.size()) - beyond < config_.max_queue_size;
  }
  /// Whether there is room for a message to `hop`. The backlog of a failing hop must not block the others.
  [[nodiscard]] bool has_room_for(std::string_view hop, Moment now, std::int64_t beyond = 0) const noexcept;
  [[nodiscard]] HashedId key(std::string_view id) const noexcept {
    return {id, static_cast<std::uint32_t>(crypto::siphash13(table_key_, id))};
  }
  [[nodiscard]] Held* held(std::string_view id) const noexcept { return held_.find(key(id)); }
  [[nodiscard]] Stage stage_of(const Held& held) const noexcept;
  /// What stands as `message_id` on the wire.
  [[nodiscard]] static std::string wire_id(const Held& held);
  /// Messages in order of arrival. `destinations`: only what is for these.
  [[nodiscard]] std::vector<Held*> in_order(const std::set<std::string_view>* destinations = nullptr) const;
  Held& begin(std::string_view sender, std::string_view destination, std::string_view payload, std::int64_t ttl_s,
              Moment now);
  Held& hold(HopMessage&& message, std::uint32_t id_hash, Seconds deadline);
  void drop(Held& held);
  void give_up_copy(Held& held, HopStatus how);
  void finish(Held& held, HopStatus status, std::string_view reason, Moment now);
  [[nodiscard]] Arrival receive_own(HopMessage& message, Moment now);
  [[nodiscard]] static ConfirmTo confirm_to(const HopMessage& message);
  void acknowledge(std::string_view id, std::string_view by, ConfirmTo to, Moment now);
  using NewId = std::array<char, 16>;
  [[nodiscard]] NewId new_id(Moment now) noexcept;
  /// Empty when there is none. Valid until a route changes or the message goes.
  [[nodiscard]] std::string_view next_hop(const HopMessage& message, std::string_view sender, Moment now) const;
  /// The `next_hop` of a message that would start here.
  [[nodiscard]] std::string_view first_hop(std::string_view destination, Moment now) const;
  [[nodiscard]] Seconds rests_until(std::string_view hop) const noexcept;
  [[nodiscard]] HopLane& lane(std::string_view hop);
  void place(Held& held, Moment now) { place(held, next_hop(held.message, {}, now)); }
  void place(Held& held, std::string_view hop);
  void place_new(Held& held, std::string_view hop);
  void place_again(const std::set<std::string_view>& destinations, Moment now);
  void place_again(const HopLane& lane, Moment now);
  void make_due(HopLane& lane, Seconds when) noexcept;
  [[nodiscard]] Taken start(Held& held, Moment now);
  void accepted(Held& held, std::string_view hop, bool native, Moment now);
  void failed(Held& held, HopResponse response, Moment now);
  void put_back(Held& held) noexcept;
  void resend(Held& held, Moment now);
  void expire(Held& held, Moment now);
  void move_until(Held& held, HopLane& lane, Seconds due) noexcept;

  std::string own_id_;
  ForwardingConfig config_;
  RouteCache routes_;
  crypto::HashKey table_key_;  // not `config_.hash_key`, whose hashes peers see and which `rekey` replaces
  ForwardedIds passed_;
  HeldMessages held_;
  std::map<std::string, HopLane, std::less<>> lanes_;
  // Messages that are in no next hop's lane; see `Stage`.
  HopLane uncopied_;     // not on disk yet
  HopLane stranded_;     // no route at present
  HopLane unconfirmed_;  // accepted by the next hop, but not confirmed by the destination
  HopLane listed_;       // over, but still shown in the queue, as in v1.2
  std::map<std::string, ConfirmTo, std::less<>> handling_;  // local ones whose handlers run
  std::vector<Confirmation> confirmations_;
  std::vector<std::pair<std::string, HopStatus>> gone_;
  std::vector<std::string> unsigned_confirmations_;
  Counters counters_;
  std::uint64_t sequence_ = 0;
  std::uint64_t version_ = 0;
  Seconds tick_due_{0.0};          // `tick` has nothing to do before
  Seconds timer_set_for_{kNever};  // what `next_due` said last: `serve` is called then at the latest
  bool wants_service_ = false;     // a lane became due earlier
};

}  // namespace peercore::routing
