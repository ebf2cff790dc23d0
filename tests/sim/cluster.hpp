#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <memory>
#include <queue>
#include <random>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "registry/gossip_node.hpp"

namespace peercore::registry::sim {

using testing::GossipNode;
using testing::Message;

constexpr std::int64_t kMillisecond = 1000;
constexpr std::int64_t kSecond = 1000 * kMillisecond;

/// What a node runs: our defaults, `compat="v1.2"`, or v1.2 itself.
enum class Software : std::uint8_t { defaults, compat, v1_2 };

/// What a simulated cluster is like. Times in microseconds.
struct Conditions {
  std::size_t nodes = 100;
  std::size_t entities_per_node = 1;
  std::int64_t gossip_interval = 5 * kSecond;
  std::int64_t heartbeat_interval = 30 * kSecond;
  std::int64_t cleanup_interval = 60 * kSecond;
  std::int64_t max_skew = 30 * kSecond;
  /// Two messages sent one after the other arrive in any order.
  std::int64_t max_delay = 2 * kSecond;
  unsigned lost_percent = 10;
  unsigned doubled_percent = 5;
  /// Nodes that speak only v1.2's messages.
  unsigned plain_percent = 10;
  /// Nodes that know sketches but no heartbeat lists, like those with v1.2's merge policy.
  unsigned listless_percent = 0;
  /// Nodes that take heartbeats only in whole entries.
  unsigned checking_percent = 0;
  /// Nodes send their registrations and removals to all known nodes at once, and begin with a round. The first two
  /// seeds forward what is new to them.
  bool announces = false;
  /// 0: no anti-entropy. v1.2 never runs it.
  std::int64_t anti_entropy_interval = 0;
  /// The first so many nodes are the seeds of all.
  std::size_t bootstrap_nodes = 3;
  /// See Gossip::Options. A broadcast goes to every node that the sender reaches.
  bool can_broadcast = true;
  /// What all nodes run at first.
  Software software = Software::defaults;
  /// Programs sign their entities. Only v1.2 raises the version of such an entry with each heartbeat.
  bool signs = false;
};

/// Nodes with registries and gossip, a network that does to messages what networks do, and the programs on the nodes,
/// which register entities, renew and delete them. Time is virtual; everything follows from the seed.
class Cluster {
 public:
  Cluster(const Conditions& conditions, std::uint64_t seed);

  /// Lets time pass. Messages that break a bound, and deleted entities that come back, are noted as faults.
  void run(std::int64_t duration);
  [[nodiscard]] std::int64_t now() const noexcept { return now_; }
  [[nodiscard]] std::size_t size() const noexcept { return peers_.size(); }
  [[nodiscard]] std::uint64_t below(std::uint64_t end) { return random_() % end; }

  // What programs do with an entity: a number below nodes * entities_per_node.
  void register_entity(std::size_t entity);
  void unregister_entity(std::size_t entity);
  void heartbeats_from_now_on(bool on) noexcept { heartbeats_ = on; }
  void heartbeat_all();

  /// A node forgets everything and starts again under its id; its program registers what it had registered.
  void restart(std::size_t node);
  /// A restart with other software.
  void switch_to(std::size_t node, Software software);
  /// The node neither sends nor receives from now on, as if it had died.
  void isolate(std::size_t node) { peers_[node].group = peers_.size() + node; }
  /// No messages pass between these two from now on.
  void cut(std::size_t one, std::size_t other) { cut_.insert(std::minmax(one, other)); }
  /// Undoes `cut`.
  void connect(std::size_t one, std::size_t other) { cut_.erase(std::minmax(one, other)); }
  /// Only messages within a group arrive.
  void partition(std::size_t groups);
  void heal() { partition(1); }

  // ---- what is to be checked

  /// What broke a promise so far.
  [[nodiscard]] const std::vector<std::string>& faults() const noexcept { return faults_; }
  /// Ways in which nodes disagree about entries that none of their clocks lets expire. Nodes that speak only v1.2's
  /// messages compare versions, so they cannot tell the states of two lives of a node apart: what restarted
  /// nodes own is not asked of them, neither here nor below.
  [[nodiscard]] std::vector<std::string> disagreements();
  /// Nodes that do not have the owner's latest state of an entity.
  [[nodiscard]] std::vector<std::string> not_latest();
  /// Whether a query at the node returns the entity.
  [[nodiscard]] bool finds(std::size_t node, std::size_t entity) const;
  [[nodiscard]] Software software(std::size_t node) const { return peers_[node].software; }
  [[nodiscard]] std::size_t tombstones() const;
  /// How many entries and heartbeat lists the nodes have sent so far.
  [[nodiscard]] std::size_t sent_entries() const noexcept { return sent_entries_; }
  [[nodiscard]] std::size_t sent_lists() const noexcept { return sent_lists_; }

 private:
  struct Entity {
    std::string id;
    std::size_t owner = 0;
    std::int64_t generation =
        0;                     ///< counts registrations; in the endpoint, so that it is seen which one an entry is of
    std::int64_t deleted = 0;  ///< generation that was unregistered last
    bool registered = false;
    bool restarted = false;  ///< its owner was
    bool forgotten = false;  ///< deleted by a program whose node may have forgotten that before it told anybody
    bool known = true;       ///< false: unregistered by a program whose node forgot that before it told anybody
  };
  struct Peer {
    std::unique_ptr<GossipNode> node;
    std::int64_t skew = 0;
    bool extended = true;
    Software software = Software::defaults;
    std::size_t group = 0;
    std::map<std::string, std::int64_t, std::less<>> deleted;  ///< generation of each tombstone seen in this life
  };
  enum class Kind : std::uint8_t { round, anti_entropy, heartbeat, cleanup, deliver, deliver_and_forward };
  struct Event {
    std::int64_t time;
    std::uint64_t order;
    Kind kind;
    std::size_t node;
    std::shared_ptr<const Message> message;
  };
  struct Later {
    bool operator()(const Event& a, const Event& b) const noexcept {
      return a.time != b.time ? a.time > b.time : a.order > b.order;
    }
  };

  void start(std::size_t node);
  void schedule(std::int64_t delay, Kind kind, std::size_t node, std::shared_ptr<const Message> message = {});
  void handle(const Event& event);
  void send(std::size_t from, std::vector<Message> messages, Kind kind = Kind::deliver);
  void transmit(std::size_t from, std::size_t to, const std::shared_ptr<const Message>& message, Kind kind);
  void deliver(const Event& event);
  void heartbeat(const Entity& entity);
  void announce(const Entity& entity);
  void push(std::size_t from, std::string_view entity_id, std::size_t forwarders);
  void check_bounds(const Message& message);
  void check_deleted(std::size_t node);
  [[nodiscard]] std::int64_t clock_of(const Peer& peer) const noexcept { return now_ + peer.skew; }
  [[nodiscard]] bool lasts(const crdt::Entry& entry) const noexcept;
  [[nodiscard]] bool can_know(const Peer& peer, const Entity& entity) const noexcept;

  Conditions conditions_;
  std::mt19937_64 random_;
  std::int64_t now_;
  std::uint64_t next_order_ = 0;
  bool heartbeats_ = true;
  std::size_t sent_entries_ = 0;
  std::size_t sent_lists_ = 0;
  std::set<std::pair<std::size_t, std::size_t>> cut_;  ///< the lower number first
  std::vector<Peer> peers_;
  std::vector<Entity> entities_;
  std::map<std::string, std::size_t, std::less<>> by_name_;
  std::map<std::string, std::size_t, std::less<>> entity_by_id_;
  std::priority_queue<Event, std::vector<Event>, Later> events_;
  std::vector<std::string> faults_;
};

}  // namespace peercore::registry::sim
