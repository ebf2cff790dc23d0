#include "peercore/registry/gossip.hpp"

#include <algorithm>
#include <functional>
#include <iterator>
#include <unordered_set>
#include <utility>

#include "peercore/base/assert.hpp"

namespace peercore::registry {
namespace {

using Slot = Registry::Slot;

// With v1.2's intervals: a round every 30 s, and expiry after 120 s.
constexpr std::int64_t kRoundsPerLifetime = 4;

// Returns the wanted entries in the order of insertion, without expired entries and expired tombstones.
template <class Wanted>
std::vector<Slot> entries_to_gossip(const Registry& registry, std::int64_t now_us, Wanted&& wanted) {
  std::vector<Slot> found;
  for (const OrderedSlots::Item& item : registry.slots().items()) {
    if (item.slot != OrderedSlots::kErased && registry.is_shared(item.slot, now_us) && wanted(item.slot)) {
      found.push_back(item.slot);
    }
  }
  return found;
}

std::vector<Slot> all_entries(const Registry& registry, std::int64_t now_us) {
  return entries_to_gossip(registry, now_us, [](Slot /*slot*/) { return true; });
}

// With `renewed_after_us`, also returns this node's entries that have had a heartbeat since then.
std::vector<Slot> with_fingerprints(Registry& registry, std::int64_t now_us, std::vector<std::uint64_t> fingerprints,
                                    std::optional<std::int64_t> renewed_after_us = std::nullopt) {
  if (fingerprints.empty()) {
    return {};
  }
  std::sort(fingerprints.begin(), fingerprints.end());
  return entries_to_gossip(registry, now_us, [&](Slot slot) {
    const bool was_renewed =
        renewed_after_us && registry.is_own(slot) && registry.entry(slot).last_heartbeat_us() > *renewed_after_us;
    return registry.take_restamped(slot) || was_renewed ||
           std::binary_search(fingerprints.begin(), fingerprints.end(), registry.fingerprint(slot));
  });
}

// Returns the level of the smallest larger sketch that can probably decode the difference, or kLevels if none can.
// Each level that is skipped saves a message.
std::size_t level_after(const Sketch& ours, const Sketch& theirs) {
  const std::size_t differences = ours.estimate(theirs);
  std::size_t level = theirs.level() + 1;
  while (level < Sketch::kLevels && differences > Sketch::kSizes[level] * 2 / 3) {
    ++level;
  }
  return level;
}

// Whether an entry goes to a peer whose digest lists it with `version`. Of two copies with equal stamps, v1.2 keeps the
// one that arrives last, so an older copy would undo a heartbeat there.
bool should_send(const Registry& registry, Slot slot, std::string_view peer, std::int64_t version,
                 std::int64_t now_us) {
  const crdt::Entry& entry = registry.entry(slot);
  if (entry.version() > version) {
    return true;
  }
  // The heartbeats of a signed entry keep its version, so the digest does not tell which copy is newer.
  const bool may_be_newer = entry.is_signed() && entry.status() == crdt::Status::active;
  if (registry.is_own(slot)) {
    return may_be_newer || entry.version() != version;
  }
  // A copy that expires before the peer's next round cannot keep the agent alive there, but can displace one that does.
  const std::int64_t next_round_us = saturating_add(now_us, registry.config().expire_after_us / kRoundsPerLifetime);
  return may_be_newer && entry.view().node_id != peer && !registry.is_expired(slot, next_round_us);
}

// Whether to ask for the peer's copy although its version is not higher, because versions start again at a restart.
// Either the peer owns the entry and has restarted, or it may prefer a signed entry from before this node's restart.
bool may_differ_by_restart(const Registry& registry, Slot slot, std::string_view peer, std::int64_t version,
                           std::int64_t now_us) {
  const crdt::Entry& entry = registry.entry(slot);
  if (registry.is_own(slot)) {
    return entry.is_signed() &&
           now_us < saturating_add(entry.view().registered_at.us, registry.config().expire_after_us);
  }
  return version < entry.version() && entry.view().node_id == peer;
}

// Removes the node that the random number `drawn` selects, and returns it.
const std::string* take_random(std::vector<const std::string*>& nodes, std::uint64_t drawn) {
  const std::string* const node = std::exchange(nodes[drawn % nodes.size()], nodes.back());
  nodes.pop_back();
  return node;
}

}  // namespace

Gossip::Gossip(Options options) : options_(std::move(options)), peers_(0, TextHash{options_.hash_key}) {
  for (const std::string& node : options_.bootstrap) {
    if (!node.empty() && node != options_.node_id) {
      known_.insert(node);
      peers_[node];
    }
  }
}

// ---- known nodes

void Gossip::note_node(std::string_view node, std::int64_t now_us) {
  if (Peer* const peer = find_or_add(node, options_.max_known_nodes)) {
    peer->last_seen_us = now_us;
  }
}

void Gossip::note_owner(std::string_view node) { static_cast<void>(find_or_add(node, options_.max_known_nodes / 2)); }

// Returns null for an empty id, for this node's id, and for a new node when `limit` nodes are already known.
Gossip::Peer* Gossip::find_or_add(std::string_view node, std::size_t limit) {
  if (Peers::value_type* const peer = recent_.find(node)) {
    return &peer->second;
  }
  if (node.empty() || node == options_.node_id) {
    return nullptr;
  }
  auto peer = peers_.find(node);
  if (peer == peers_.end()) {
    if (peers_.size() >= limit) {
      return nullptr;
    }
    known_.emplace(node);
    peer = peers_.try_emplace(std::string(node)).first;
  }
  recent_.note(*peer);
  return &peer->second;
}

void Gossip::forget_node(std::string_view node) {
  if (const auto peer = peers_.find(node); peer != peers_.end()) {
    recent_.forget();
    peers_.erase(peer);
    known_.erase(known_.find(node));
  }
}

bool Gossip::is_silent(const std::string& node, const Peer& peer, std::int64_t now_us) const {
  const auto& bootstrap = options_.bootstrap;
  return now_us - peer.last_seen_us > options_.forget_after_us &&
         std::find(bootstrap.begin(), bootstrap.end(), node) == bootstrap.end();
}

void Gossip::forget_silent(const Registry& registry, std::int64_t now_us) {
  std::vector<std::pair<std::int64_t, std::string>> silent;
  for (const auto& [node, peer] : peers_) {
    if (is_silent(node, peer, now_us)) {
      silent.emplace_back(peer.last_seen_us, node);
    }
  }
  if (silent.empty()) {
    return;
  }
  std::unordered_set<std::string_view> owners;
  for (const OrderedSlots::Item& item : registry.slots().items()) {
    if (item.slot != OrderedSlots::kErased) {
      owners.insert(registry.entry(item.slot).view().node_id);
    }
  }
  std::sort(silent.begin(), silent.end(), std::greater<>());
  std::size_t remembered = 0;
  for (const auto& [last_seen_us, node] : silent) {
    if (!owners.contains(node) && (last_seen_us == 0 || ++remembered > options_.remembered_nodes)) {
      forget_node(node);
    }
  }
}

// Draws distinct peers at random. While there are both silent and active peers, one draw in four picks a silent one.
//
// A dead peer counts as active until `forget_after_us`, and a dead seed for ever. Active peers that have sent nothing
// for an entry's lifetime are therefore suspects. Only one suspect is drawn, unless the other active peers run out.
std::vector<const std::string*> Gossip::choose_peers(const Registry& registry, std::size_t number, std::int64_t now_us,
                                                     const Random& random) const {
  PEERCORE_ASSERT(known_.size() == peers_.size());
  constexpr std::uint64_t kSilentOneIn = 4;
  const auto is_suspect = [&](const std::string* node) {
    return now_us - peers_.find(*node)->second.last_seen_us > registry.config().expire_after_us;
  };
  std::vector<const std::string*> silent, active, suspects, chosen;
  for (const std::string& node : known_) {
    (is_silent(node, peers_.find(node)->second, now_us) ? silent : active).push_back(&node);
  }
  for (number = std::min(number, known_.size()); chosen.size() < number;) {
    const std::uint64_t drawn = random();
    auto& preferred = active.empty() ? suspects : active;
    auto& from = preferred.empty() || (!silent.empty() && drawn % kSilentOneIn == 0) ? silent : preferred;
    chosen.push_back(take_random(from, drawn / kSilentOneIn));
    if (&from == &active && is_suspect(chosen.back())) {
      std::copy_if(active.begin(), active.end(), std::back_inserter(suspects), is_suspect);
      std::erase_if(active, is_suspect);
    }
  }
  return chosen;
}

std::vector<const std::string*> Gossip::overdue_peers(const Registry& registry, std::int64_t now_us) const {
  const std::int64_t lifetime_us = registry.config().expire_after_us;
  const std::int64_t round_us = lifetime_us / kRoundsPerLifetime;
  const std::int64_t response_time_us = round_us / 6;
  // An entry with an older heartbeat expires before the next round could renew it.
  const std::int64_t expiring_us = now_us + round_us + response_time_us - lifetime_us;
  // Later news of its owner would have brought the next heartbeat, so in that case only the agent has stopped.
  const std::int64_t recent_us = expiring_us + round_us;

  std::set<std::string_view> owners;
  const auto is_expiring = [&](Slot slot) {
    const crdt::Entry& entry = registry.entry(slot);
    return entry.status() == crdt::Status::active && entry.last_heartbeat_us() < expiring_us;
  };
  for (const Slot slot : entries_to_gossip(registry, now_us, is_expiring)) {
    const auto peer = peers_.find(registry.entry(slot).view().node_id);
    if (peer != peers_.end() && peer->second.last_seen_us < recent_us) {
      owners.insert(peer->first);
    }
  }
  if (owners.empty()) {
    return {};
  }
  const auto is_recent = [&](Slot slot) { return registry.entry(slot).last_heartbeat_us() >= recent_us; };
  for (const Slot slot : entries_to_gossip(registry, now_us, is_recent)) {
    owners.erase(registry.entry(slot).view().node_id);
  }
  std::vector<const std::string*> overdue;
  overdue.reserve(owners.size());
  for (const std::string_view owner : owners) {
    overdue.push_back(&*known_.find(owner));
  }
  return overdue;
}

void Gossip::add_overdue_peers(const Registry& registry, std::int64_t now_us, const Random& random,
                               std::vector<const std::string*>& chosen) {
  // A short gossip interval must multiply neither the scans of all entries nor the digests to dead peers.
  const std::int64_t scan_interval_us = registry.config().expire_after_us / kRoundsPerLifetime / 2;
  const bool scanned_lately = now_us >= last_overdue_scan_us_ && now_us - last_overdue_scan_us_ < scan_interval_us;
  if (scanned_lately || chosen.size() == known_.size()) {
    return;
  }
  last_overdue_scan_us_ = now_us;
  std::vector<const std::string*> overdue = overdue_peers(registry, now_us);
  for (const std::string* node : chosen) {
    std::erase(overdue, node);
  }
  for (std::size_t added = 0; added < options_.max_overdue_peers && !overdue.empty(); ++added) {
    chosen.push_back(take_random(overdue, random()));
  }
}

// ---- rounds

std::optional<std::string> Gossip::smallest_sketch(Registry& registry, std::int64_t now_us) const {
  return options_.extended_digest ? std::optional(registry.sketch(0, now_us).encode()) : std::nullopt;
}

void Gossip::note_sketch_sent(std::string_view node, std::int64_t now_us) {
  if (const auto peer = peers_.find(node); peer != peers_.end()) {
    peer->second.sketch_sent_us = now_us;
  }
}

Gossip::Effect Gossip::digest_to(std::string_view node, bool versions, const std::optional<std::string>& sketch) const {
  Effect effect;
  effect.to = node;
  effect.versions = versions;
  effect.stamps = options_.extended_digest;
  effect.sketch = sketch;
  return effect;
}

std::vector<Gossip::Effect> Gossip::round(Registry& registry, std::int64_t now_us, const Random& random) {
  ++rounds_;
  const std::size_t limit = options_.max_gossip_peers == 0 ? known_.size() : options_.max_gossip_peers;
  const std::optional<std::string> sketch = smallest_sketch(registry, now_us);
  std::vector<const std::string*> nodes = choose_peers(registry, limit, now_us, random);
  add_overdue_peers(registry, now_us, random, nodes);
  Effects effects;
  for (const std::string* node : nodes) {
    const bool understands = options_.extended_digest && peers_.find(*node)->second.understands_stamps;
    effects.push_back(digest_to(*node, !understands, sketch));
    note_sketch_sent(*node, now_us);
  }
  if (known_.empty()) {
    effects.push_back(digest_to({}, true, sketch));
  }
  return effects;
}

std::vector<Gossip::Effect> Gossip::anti_entropy(Registry& registry, std::int64_t now_us, const Random& random) {
  const std::vector<const std::string*> nodes = choose_peers(registry, 1, now_us, random);
  const std::string_view node = nodes.empty() ? std::string_view() : std::string_view(*nodes.front());
  note_sketch_sent(node, now_us);
  const std::optional<std::string> sketch = smallest_sketch(registry, now_us);
  Effects effects{digest_to(node, true, sketch)};
  if (options_.can_broadcast && !node.empty()) {
    effects.push_back(digest_to({}, true, sketch));
  }
  return effects;
}

// ---- responses

void Gossip::send_entries(std::string_view to, const Slots& slots, Effects& out) const {
  const std::size_t batch = std::max<std::size_t>(options_.batch, 1);
  for (std::size_t at = 0; at < slots.size(); at += batch) {
    Effect effect;
    effect.to = to;
    effect.kind = Effect::Kind::entries;
    const auto from = slots.begin() + static_cast<std::ptrdiff_t>(at);
    effect.slots.assign(from, from + static_cast<std::ptrdiff_t>(std::min(batch, slots.size() - at)));
    out.push_back(std::move(effect));
  }
}

std::vector<Gossip::Effect> Gossip::on_digest(Registry& registry, std::string_view from, const Digest& digest,
                                              std::int64_t now_us) {
  note_node(from, now_us);
  const bool stamps = digest.stamps && options_.extended_digest;
  if (const auto peer = peers_.find(from); peer != peers_.end()) {
    peer->second.understands_stamps = stamps;
  }
  Effects effects;
  if (stamps && digest.all) {
    send_entries(from, all_entries(registry, now_us), effects);
    return effects;
  }
  if (stamps && !digest.want.empty()) {
    on_want(registry, from, digest, now_us, effects);
    return effects;
  }
  if (stamps && digest.sketch) {
    if (const auto theirs = Sketch::decode(*digest.sketch)) {
      on_sketch(registry, from, *theirs, now_us, effects);
      return effects;
    }
    registry.count_refusal(Refusal::invalid_sketch);
  }
  // An empty list of versions means an empty registry only in v1.2's digest. Beside `stamps`, the list was omitted.
  if (!stamps || !digest.versions.empty()) {
    on_versions(registry, from, digest, now_us, effects);
  }
  return effects;
}

void Gossip::on_sketch(Registry& registry, std::string_view from, const Sketch& theirs, std::int64_t now_us,
                       Effects& out) {
  const Sketch& ours = registry.sketch(theirs.level(), now_us);
  Effect response = digest_to(from, false, std::nullopt);
  response.reply = true;
  if (auto differences = ours.differences(theirs)) {
    send_entries(from, with_fingerprints(registry, now_us, std::move(differences->mine)), out);
    if (!differences->theirs.empty()) {
      response.want = std::move(differences->theirs);
      out.push_back(std::move(response));
    }
    return;
  }
  const std::size_t level = level_after(ours, theirs);
  if (level < Sketch::kLevels) {
    response.sketch = registry.sketch(level, now_us).encode();
    note_sketch_sent(from, now_us);
    out.push_back(std::move(response));
    return;
  }
  // The request goes before our entries, or the peer would include them in its response.
  response.all = true;
  out.push_back(std::move(response));
  send_entries(from, all_entries(registry, now_us), out);
}

// The peer took the fingerprints from our sketch, and a heartbeat since then has changed its entry's fingerprint. This
// can happen in every round, because heartbeats and rounds have the same interval and often start together.
void Gossip::on_want(Registry& registry, std::string_view from, const Digest& digest, std::int64_t now_us,
                     Effects& out) const {
  const auto limit = std::min(digest.want.size(), Sketch::kSizes[Sketch::kLevels - 1]);
  const auto end = digest.want.begin() + static_cast<std::ptrdiff_t>(limit);
  const auto peer = peers_.find(from);
  const auto sketch_sent_us = peer != peers_.end() ? peer->second.sketch_sent_us : std::nullopt;
  send_entries(from, with_fingerprints(registry, now_us, {digest.want.begin(), end}, sketch_sent_us), out);
}

void Gossip::on_versions(Registry& registry, std::string_view from, const Digest& digest, std::int64_t now_us,
                         Effects& out) const {
  // This bounds the work for one digest, and still covers all of our entries and a full message of new ones.
  const std::size_t limit = registry.size() + registry.config().limits.max_message_entries;
  const std::size_t examined = std::min(digest.versions.size(), limit);
  if (examined < digest.versions.size()) {
    registry.count_refusal(Refusal::too_many_entries);
  }
  std::unordered_set<Slot> withheld;
  Slots unlisted;
  bool lacking = false;
  for (std::size_t i = 0; i < examined; ++i) {
    const Digest::Version& theirs = digest.versions[i];
    const Slot slot = registry.find(theirs.id);
    if (slot == Registry::kNone || registry.is_expired(slot, now_us)) {
      lacking = true;
      continue;
    }
    lacking = lacking || theirs.version > registry.entry(slot).version();
    if (!should_send(registry, slot, from, theirs.version, now_us)) {
      withheld.insert(slot);
    }
    if (may_differ_by_restart(registry, slot, from, theirs.version, now_us)) {
      unlisted.push_back(slot);
    }
  }
  send_entries(from, entries_to_gossip(registry, now_us, [&](Slot slot) { return !withheld.contains(slot); }), out);
  if ((lacking || !unlisted.empty()) && !digest.reply) {
    Effect response = digest_to(from, true, std::nullopt);
    response.unlisted = std::move(unlisted);
    response.stamps = false;
    response.reply = true;
    out.push_back(std::move(response));
  }
}

}  // namespace peercore::registry
