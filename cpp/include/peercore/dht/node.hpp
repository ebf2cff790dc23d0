#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "peercore/dht/calls.hpp"
#include "peercore/dht/lookup.hpp"
#include "peercore/dht/recent_map.hpp"
#include "peercore/dht/routing_table.hpp"
#include "peercore/dht/seal.hpp"
#include "peercore/dht/tokens.hpp"
#include "peercore/dht/value_store.hpp"

namespace peercore::dht {

struct Config {
  crypto::HashKey secret;                     ///< random; the node's id and tokens derive from it
  std::optional<crypto::Secret> network_key;  ///< of a private DHT
  bool ipv4 = true;                           ///< what the socket can reach
  bool ipv6 = true;
  ValueStore::Limits limits;
};

enum class Action : std::uint8_t {
  get,      ///< the first value found
  set,      ///< to the k closest nodes
  collect,  ///< the newest valid entries of a signed value that any of the k closest has
  publish,  ///< collect, merge a signed value in, and send the result to those of the k closest that differ
  // The node's own:
  join,
  refresh,
  republish,
};

struct Command {
  std::uint64_t ticket = 0;  ///< identifies the Outcome; 0 for none
  Action action = Action::get;
  Id key{};
  std::string value;
};

struct Outcome {
  /// The ticket of an outcome that nobody asked for: a seed has begun to answer, and the node has joined through it.
  static constexpr std::uint64_t kJoined = 0;
  /// Marks an outcome which reports that the wall clock of `peer` is more than Node::kMaxClockOffset from ours.
  static constexpr std::uint64_t kClockOffset = ~std::uint64_t{0};

  std::uint64_t ticket = 0;
  bool ok = false;    ///< set, publish: another node has the value. join: a seed answered
  std::string value;  ///< get, collect, publish; empty for none, and if all others refused what was published
  unsigned hops = 0;  ///< get: to the node that had the value
  Endpoint peer{};
  Seconds offset{0};  ///< how far the peer's clock is ahead
};

struct Datagram {
  Endpoint to;
  std::string bytes;
};

struct Counters {
  std::uint64_t datagrams_received = 0;
  std::uint64_t datagrams_sent = 0;
  std::uint64_t bytes_received = 0;
  std::uint64_t bytes_sent = 0;
  std::uint64_t malformed = 0;  ///< in a private DHT also a stranger's datagrams
  std::uint64_t stores_refused = 0;
  std::uint64_t lookups = 0;
  std::uint64_t timeouts = 0;
};

/// A Kademlia node: datagrams, commands and time in, datagrams and outcomes out. Not thread-safe.
///
/// A source is verified once it has echoed a token that was sent to it. Until then it is in no table, and gets at most
/// kAmplification times the bytes of each request (as in QUIC, RFC 9000 section 8).
class Node {
 public:
  static constexpr std::size_t kAmplification = 3;
  static constexpr std::size_t kMaxSeeds = 256;
  /// How often buckets are refreshed and values are republished.
  static constexpr Seconds kRefreshInterval{3600};
  static constexpr Seconds kMaxClockOffset{120};

  Node(const Config& config, Time now);

  /// Adds seeds, which are retried for as long as the node lives. The outcome comes when the node has joined through
  /// one, or all are late.
  void join(std::uint64_t ticket, const std::vector<Endpoint>& seeds, Time now);
  void start(Command command, Time now);
  void on_datagram(const Endpoint& from, std::string_view bytes, Time now);
  /// An ICMP error has quoted the beginning of a datagram of this node. The token in it proves that.
  void on_refused(std::string_view quoted, Time now);
  /// Call it at `deadline`, which any other call may move.
  void tick(Time now);
  [[nodiscard]] Seconds deadline() const noexcept;

  /// The driver empties both.
  [[nodiscard]] std::vector<Datagram>& outgoing() noexcept { return outgoing_; }
  [[nodiscard]] std::vector<Outcome>& outcomes() noexcept { return outcomes_; }

  [[nodiscard]] const Id& id() const noexcept { return id_; }
  [[nodiscard]] const RoutingTable& table() const noexcept { return table_; }
  [[nodiscard]] const ValueStore& values() const noexcept { return values_; }
  [[nodiscard]] const Counters& counters() const noexcept { return counters_; }

 private:
  struct Operation {
    Operation(std::uint64_t number_, Command command_, Seconds deadline_)
        : number(number_), command(std::move(command_)), deadline(deadline_), lookup(command.key) {}

    std::uint64_t number;
    Command command;
    Seconds deadline;
    Lookup lookup;
    std::unique_ptr<ValueStore> merged;                  ///< collect, publish
    std::vector<std::pair<Contact, std::string>> found;  ///< publish: who has what
    bool storing = false;                                ///< the lookup is over
    bool stored = false;
    bool refused = false;
    std::size_t stores = 0;  ///< that are awaited
  };
  /// The transfer of values to a new contact, in the order of their keys.
  struct HandOver {
    Contact to;
    std::optional<Id> last_key;
    std::size_t calls = 0;
    bool exhausted = false;
  };
  struct Stranger {
    Seconds next_ping{0};
    std::vector<Request> held;  ///< until it is verified; none has a value
  };
  struct Seed {
    Endpoint endpoint;
    Seconds until;
    Seconds next_ping{0};
    Seconds backoff{0};
    bool alive = false;
  };
  struct Joiner {
    std::uint64_t ticket;
    Seconds deadline;
  };

  // node.cpp: serving, and who is alive.
  void on_request(const Endpoint& from, const Request& request, std::size_t bytes);
  void on_response(const Endpoint& from, const Response& response);
  [[nodiscard]] std::string respond(const Endpoint& from, const Request& request);
  std::size_t challenge(const Endpoint& to);
  [[nodiscard]] Token cookie(const Endpoint& endpoint, std::uint64_t periods_ago) const;
  void on_answered(const Contact& contact, bool id_is_certain);
  void compare_clocks(const Endpoint& peer, const Response& pong);
  void admit(const Contact& contact);
  void on_overdue(const Call& call);
  void fail(Call call);
  void add_seed(const Endpoint& endpoint, Seconds until);
  void on_seed(const Endpoint& endpoint, bool alive);
  void end_joining();
  void maintain();
  void ask(Call call, bool hands_over = false);
  void send(const Call& call);
  void send(const Endpoint& to, std::string datagram);
  void flush();

  // operations.cpp: lookups, and what follows them.
  void begin(Command&& command);
  void on_progress(const Call& call, const Response* response);
  void on_found(Operation& operation, const Call& call, const Response& response);
  void advance(Operation& operation);
  void conclude(Operation& operation);
  void store(Operation& operation);
  void finish(Operation& operation, Outcome outcome);
  void refresh();
  [[nodiscard]] bool is_responsible(const Id& key) const;
  void hand_over(std::uint64_t number);
  [[nodiscard]] bool take_over(const Endpoint& from, const Request& request);
  void on_hand_over(const Call& call, const Response* response);

  Config config_;
  Time now_;
  Tokens tokens_;
  Id id_;
  std::optional<Seal> seal_;
  RoutingTable table_;
  ValueStore values_;
  Calls calls_;
  RecentMap<Endpoint, Id> verified_;
  RecentMap<Endpoint, Stranger> strangers_;
  RecentMap<Endpoint, bool> silent_;  ///< lookups ask them, but do not wait for them
  std::vector<Seed> seeds_;
  std::vector<Joiner> joiners_;
  std::size_t joins_ = 0;  ///< lookups through a seed that are under way

  std::deque<Command> commands_;  ///< not yet begun
  std::vector<Id> to_republish_;
  std::unordered_map<std::uint64_t, Operation> operations_;
  std::unordered_map<std::uint64_t, HandOver> hand_overs_;
  std::uint64_t last_operation_ = 0;

  Seconds next_maintenance_;
  Seconds next_refresh_;
  std::uint64_t maintenances_ = 0;
  std::size_t clock_reports_ = 0;  ///< since the last maintenance
  std::vector<Datagram> outgoing_;
  std::vector<Outcome> outcomes_;
  Counters counters_;
};

}  // namespace peercore::dht
