#include "sim/cluster.hpp"

#include <algorithm>
#include <charconv>
#include <string_view>
#include <utility>

#include "base/test_keys.hpp"
#include "peercore/registry/heartbeat_list.hpp"

namespace peercore::registry::sim {
namespace {

using test::key_of;
using test::numbered;

constexpr std::int64_t kStart = 1'767'323'045 * kSecond;
constexpr std::size_t kBatch = 200;
constexpr std::size_t kForwarders = 2;

std::int64_t generation_of(const crdt::Entry& entry) {
  const std::string_view endpoint = entry.view().endpoint;
  std::int64_t generation = 0;
  std::from_chars(endpoint.data() + endpoint.rfind('/') + 1, endpoint.data() + endpoint.size(), generation);
  return generation;
}

// v1.2's `on_gossip`: it sends what is missing or has a higher version, asks for nothing, and merges by its own rule.
std::vector<Message> receive_as_v1_2(GossipNode& node, const Message& message, std::int64_t now_us) {
  Registry& registry = node.registry();
  if (message.kind == Gossip::Effect::Kind::entries) {
    for (const crdt::Entry& entry : message.entries) {
      const KeyView id = key_of(entry.entity_id());
      const Registry::Slot slot = registry.find(id);
      if (slot == Registry::kNone ||
          crdt::v1_2_winner(registry.entry(slot).view(), entry.view()) == crdt::Winner::theirs) {
        registry.put(id, entry.view());
      }
    }
    return {};
  }
  const std::map<std::string, std::int64_t, std::less<>> versions(message.versions.begin(), message.versions.end());
  Gossip::Effect response;
  response.to = message.from;
  response.kind = Gossip::Effect::Kind::entries;
  node.each([&](Registry::Slot slot) {
    const auto theirs = versions.find(registry.entry(slot).entity_id());
    if (!registry.is_expired(slot, now_us) &&
        (theirs == versions.end() || registry.entry(slot).version() > theirs->second)) {
      response.slots.push_back(slot);
    }
  });
  return node.messages({response}, now_us);
}

}  // namespace

Cluster::Cluster(const Conditions& conditions, std::uint64_t seed)
    : conditions_(conditions), random_(seed), now_(kStart), peers_(conditions.nodes) {
  const auto skews = static_cast<std::uint64_t>(2 * conditions_.max_skew + 1);
  for (std::size_t i = 0; i < peers_.size(); ++i) {
    by_name_[numbered("node-", i)] = i;
    peers_[i].skew = static_cast<std::int64_t>(below(skews)) - conditions_.max_skew;
    peers_[i].extended = below(100) >= conditions_.plain_percent;
    peers_[i].software = conditions_.software;
    start(i);
    schedule(static_cast<std::int64_t>(below(static_cast<std::uint64_t>(conditions_.gossip_interval))), Kind::round, i);
    schedule(static_cast<std::int64_t>(below(static_cast<std::uint64_t>(conditions_.heartbeat_interval))),
             Kind::heartbeat, i);
    schedule(static_cast<std::int64_t>(below(static_cast<std::uint64_t>(conditions_.cleanup_interval))), Kind::cleanup,
             i);
    if (const auto interval = static_cast<std::uint64_t>(conditions_.anti_entropy_interval); interval != 0) {
      schedule(static_cast<std::int64_t>(below(interval)), Kind::anti_entropy, i);
    }
  }
  for (std::size_t i = 0; i < peers_.size() * conditions_.entities_per_node; ++i) {
    Entity& entity = entities_.emplace_back();
    entity.id = numbered("entity-", i);
    entity.owner = i % peers_.size();
    entity_by_id_[entity.id] = i;
    register_entity(i);
  }
}

void Cluster::start(std::size_t node) {
  Peer& peer = peers_[node];
  Config config;
  config.node_id = numbered("node-", node);
  Gossip::Options options;
  options.node_id = config.node_id;
  options.extended_digest = peer.extended;
  options.batch = kBatch;
  options.can_broadcast = conditions_.can_broadcast;
  if (peer.software != Software::defaults) {
    config.merge_policy = MergePolicy::v1_2;
    config.restart_safe = options.extended_digest = false;
    config.keep_own_expired = config.show_tombstones = true;
  }
  for (std::size_t i = 0; i < conditions_.bootstrap_nodes; ++i) {
    options.bootstrap.push_back(numbered("node-", i));
  }
  peer.node = std::make_unique<GossipNode>(std::move(config), std::move(options));
  if (node * 100 < conditions_.listless_percent * peers_.size()) {
    peer.node->ignore_heartbeat_lists();
  } else if ((peers_.size() - 1 - node) * 100 < conditions_.checking_percent * peers_.size()) {
    peer.node->insist_on_entries();
  }
  peer.deleted.clear();
}

// ---- time

void Cluster::schedule(std::int64_t delay, Kind kind, std::size_t node, std::shared_ptr<const Message> message) {
  events_.push({now_ + delay, next_order_++, kind, node, std::move(message)});
}

void Cluster::run(std::int64_t duration) {
  const std::int64_t end = now_ + duration;
  while (!events_.empty() && events_.top().time <= end) {
    const Event event = events_.top();
    events_.pop();
    now_ = event.time;
    handle(event);
  }
  now_ = end;
}

void Cluster::handle(const Event& event) {
  Peer& peer = peers_[event.node];
  const std::int64_t clock = clock_of(peer);
  switch (event.kind) {
    case Kind::round:
      check_deleted(event.node);
      send(event.node, peer.node->round(clock, [this] { return random_(); }));
      schedule(conditions_.gossip_interval, Kind::round, event.node);
      break;
    case Kind::anti_entropy:
      if (peer.software != Software::v1_2) {
        send(event.node, peer.node->anti_entropy(clock, [this] { return random_(); }));
      }
      schedule(conditions_.anti_entropy_interval, Kind::anti_entropy, event.node);
      break;
    case Kind::heartbeat:
      for (const Entity& entity : entities_) {
        if (heartbeats_ && entity.owner == event.node) {
          heartbeat(entity);
        }
      }
      schedule(conditions_.heartbeat_interval, Kind::heartbeat, event.node);
      break;
    case Kind::cleanup:
      peer.node->registry().cleanup_expired(clock);
      peer.node->gossip().forget_silent(peer.node->registry(), clock);
      schedule(conditions_.cleanup_interval, Kind::cleanup, event.node);
      break;
    case Kind::deliver:
    case Kind::deliver_and_forward:
      if (peers_[by_name_.find(event.message->from)->second].group == peer.group) {
        deliver(event);
      }
      break;
  }
}

void Cluster::deliver(const Event& event) {
  Peer& peer = peers_[event.node];
  const Message& message = *event.message;
  if (peer.software == Software::v1_2) {
    send(event.node, receive_as_v1_2(*peer.node, message, clock_of(peer)));
    return;
  }
  if (event.kind == Kind::deliver || peer.software != Software::defaults) {
    send(event.node, peer.node->receive(message, clock_of(peer)));
    return;
  }
  for (const crdt::Entry& entry : message.entries) {
    const auto merged = peer.node->merge(entry, clock_of(peer));
    if (merged.change == Registry::Change::added || merged.change == Registry::Change::changed) {
      push(event.node, entry.entity_id(), 0);
    }
  }
  peer.node->gossip().note_node(message.from, clock_of(peer));
}

void Cluster::send(std::size_t from, std::vector<Message> messages, Kind kind) {
  for (Message& message : messages) {
    check_bounds(message);
    sent_entries_ += message.entries.size();
    sent_lists_ += message.heartbeats ? 1U : 0U;
    const auto shared = std::make_shared<const Message>(std::move(message));
    if (shared->to.empty()) {
      for (std::size_t to = 0; to < peers_.size(); ++to) {
        if (to != from) {
          transmit(from, to, shared, kind);
        }
      }
    } else if (const auto to = by_name_.find(shared->to); to != by_name_.end()) {
      transmit(from, to->second, shared, kind);
    } else {
      faults_.push_back("message to an unknown node " + shared->to);
    }
  }
}

void Cluster::transmit(std::size_t from, std::size_t to, const std::shared_ptr<const Message>& message, Kind kind) {
  if (cut_.contains(std::minmax(from, to))) {
    return;
  }
  const std::size_t copies = below(100) < conditions_.doubled_percent ? 2 : 1;
  for (std::size_t copy = 0; copy < copies; ++copy) {
    if (peers_[from].group == peers_[to].group && below(100) >= conditions_.lost_percent) {
      const auto delay = 1 + below(static_cast<std::uint64_t>(conditions_.max_delay));
      schedule(static_cast<std::int64_t>(delay), kind, to, message);
    }
  }
}

// ---- programs

void Cluster::register_entity(std::size_t index) {
  Entity& entity = entities_[index];
  Peer& peer = peers_[entity.owner];
  const std::string endpoint = numbered("http://" + entity.id + "/", static_cast<std::size_t>(++entity.generation));
  std::string capabilities;
  crdt::TextList::append(capabilities, numbered("can-", index % 7));
  crdt::EntryView view;
  view.entity_id = view.entity_name = entity.id;
  view.endpoint = endpoint;
  view.capabilities = {capabilities, 1};
  if (conditions_.signs) {
    view.is_signed = true;
    view.signature = endpoint;
  }
  const auto merged = peer.node->registry().register_local(key_of(entity.id), view, clock_of(peer));
  if (merged.refusal != Refusal::none || generation_of(peer.node->registry().entry(merged.slot)) != entity.generation) {
    faults_.push_back("registration lost: " + endpoint);
  }
  entity.registered = true;
  entity.forgotten = false;
  announce(entity);
}

void Cluster::unregister_entity(std::size_t index) {
  Entity& entity = entities_[index];
  Peer& peer = peers_[entity.owner];
  if (peer.node->registry().unregister_local(key_of(entity.id), clock_of(peer))) {
    entity.registered = false;
    entity.forgotten = false;
    announce(entity);
  }
}

// What python/peercore/registry/announcements.py does, without its batching.
void Cluster::announce(const Entity& entity) {
  if (conditions_.announces && peers_[entity.owner].software == Software::defaults) {
    push(entity.owner, entity.id, std::min(kForwarders, conditions_.bootstrap_nodes));
  }
}

// Sends a stored entry to all known nodes, and asks the first `forwarders` nodes of the cluster to forward it.
void Cluster::push(std::size_t from, std::string_view entity_id, std::size_t forwarders) {
  const Peer& peer = peers_[from];
  for (const std::string& node : peer.node->gossip().known_nodes()) {
    Gossip::Effect effect;
    effect.to = node;
    effect.kind = Gossip::Effect::Kind::entries;
    effect.slots = {peer.node->registry().find(key_of(entity_id))};
    const Kind kind = by_name_.at(node) < forwarders ? Kind::deliver_and_forward : Kind::deliver;
    send(from, peer.node->messages({effect}, clock_of(peer)), kind);
  }
}

void Cluster::heartbeat(const Entity& entity) {
  const Peer& peer = peers_[entity.owner];
  Registry& registry = peer.node->registry();
  if (registry.heartbeat(key_of(entity.id), clock_of(peer)) && conditions_.signs && peer.software == Software::v1_2) {
    const Registry::Slot slot = registry.find(key_of(entity.id));
    registry.set_version(slot, registry.entry(slot).version() + 1);
  }
}

void Cluster::heartbeat_all() {
  for (const Entity& entity : entities_) {
    heartbeat(entity);
  }
}

void Cluster::restart(std::size_t node) {
  start(node);
  for (std::size_t i = 0; i < entities_.size(); ++i) {
    if (entities_[i].owner != node) {
      continue;
    }
    entities_[i].restarted = true;
    if (entities_[i].registered) {
      register_entity(i);
    } else {
      entities_[i].forgotten = true;
    }
  }
  if (conditions_.announces && peers_[node].software == Software::defaults) {
    send(node, peers_[node].node->round(clock_of(peers_[node]), [this] { return random_(); }));
  }
}

void Cluster::switch_to(std::size_t node, Software software) {
  peers_[node].software = software;
  restart(node);
}

void Cluster::partition(std::size_t groups) {
  for (Peer& peer : peers_) {
    peer.group = below(groups);
  }
}

// ---- checks

void Cluster::check_bounds(const Message& message) {
  constexpr std::size_t kMostSketchText = 23 * Sketch::kSizes[Sketch::kLevels - 1];
  if (message.entries.size() > kBatch || message.versions.size() > entities_.size() ||
      message.want.size() > Sketch::kSizes[Sketch::kLevels - 1] ||
      (message.heartbeats && message.heartbeats->size() > kListedHeartbeatChars * entities_.size()) ||
      (message.sketch && message.sketch->size() > kMostSketchText)) {
    faults_.push_back("message beyond its bounds");
  }
}

// Whoever has seen a tombstone never again shows what was deleted. Not asked of what restarted nodes own: one with a
// slow clock stamps its tombstone below what others remember of its former life, until it hears of that.
void Cluster::check_deleted(std::size_t node) {
  Peer& peer = peers_[node];
  const Registry& registry = peer.node->registry();
  peer.node->each([&](Registry::Slot slot) {
    const crdt::Entry& entry = registry.entry(slot);
    const std::string_view id = entry.view().entity_id;
    if (entry.status() == crdt::Status::tombstone) {
      auto& deleted = peer.deleted[std::string(id)];
      deleted = std::max(deleted, generation_of(entry));
    } else if (const auto deleted = peer.deleted.find(id);
               deleted != peer.deleted.end() && registry.is_visible(slot, clock_of(peer)) &&
               generation_of(entry) <= deleted->second && !entities_[entity_by_id_.find(id)->second].restarted) {
      faults_.push_back("deleted and back at " + peer.node->id() + ": " + std::string(id));
    }
  });
}

// Whether no node's clock lets it expire, so that all have to have it.
bool Cluster::lasts(const crdt::Entry& entry) const noexcept {
  const Registry& registry = peers_.front().node->registry();
  const std::int64_t latest = now_ + conditions_.max_skew;
  return entry.status() == crdt::Status::tombstone
             ? entry.hlc().ms * kMillisecond + registry.config().tombstone_ttl_us >= latest
             : entry.last_heartbeat_us() + registry.config().expire_after_us >= latest;
}

bool Cluster::can_know(const Peer& peer, const Entity& entity) const noexcept {
  return (peer.extended && peers_[entity.owner].extended) || !entity.restarted;
}

std::vector<std::string> Cluster::disagreements() {
  std::vector<std::string> found;
  for (const Entity& entity : entities_) {
    std::map<std::uint64_t, std::size_t> states;
    for (Peer& peer : peers_) {
      Registry& registry = peer.node->registry();
      const Registry::Slot slot = registry.find(key_of(entity.id));
      if (can_know(peer, entity)) {
        ++states[slot != Registry::kNone && lasts(registry.entry(slot)) ? registry.fingerprint(slot) : 0];
      }
    }
    if (states.size() > 1) {
      std::string text = entity.id + ":";
      for (const auto& [fingerprint, nodes] : states) {
        text.append(" ").append(std::to_string(nodes)).append(" x ").append(std::to_string(fingerprint));
      }
      found.push_back(std::move(text));
    }
  }
  return found;
}

std::vector<std::string> Cluster::not_latest() {
  std::vector<std::string> found;
  for (const Entity& entity : entities_) {
    for (const Peer& peer : peers_) {
      const Registry& registry = peer.node->registry();
      const Registry::Slot slot = registry.find(key_of(entity.id));
      const bool visible = slot != Registry::kNone && registry.is_visible(slot, clock_of(peer));
      const bool right =
          entity.registered ? visible && generation_of(registry.entry(slot)) == entity.generation : !visible;
      if (!right && !entity.forgotten && can_know(peer, entity)) {
        found.push_back(peer.node->id() + (entity.registered ? " lacks the latest " : " still shows ") + entity.id);
      }
    }
  }
  return found;
}

bool Cluster::finds(std::size_t node, std::size_t entity) const {
  const Registry& registry = peers_[node].node->registry();
  const Registry::Slot slot = registry.find(key_of(entities_[entity].id));
  return slot != Registry::kNone && registry.is_visible(slot, clock_of(peers_[node]));
}

std::size_t Cluster::tombstones() const {
  std::size_t number = 0;
  for (const Peer& peer : peers_) {
    number += peer.node->registry().stats(clock_of(peer)).tombstones;
  }
  return number;
}

}  // namespace peercore::registry::sim
