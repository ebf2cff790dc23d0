#include "peercore/registry/gossip.hpp"

#include <algorithm>
#include <functional>
#include <iterator>
#include <unordered_set>
#include <utility>

#include "peercore/base/assert.hpp"
#include "peercore/registry/heartbeat_list.hpp"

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
std::size_t level_after(const Sketch& theirs, std::size_t differences) {
  std::size_t level = theirs.level() + 1;
  while (level < Sketch::kLevels && differences > Sketch::kSizes[level] * 2 / 3) {
    ++level;
  }
  return level;
}

// v1.2's merge rule lets the last copy win, so it cannot merge a heartbeat apart from its entry.
bool uses_heartbeat_lists(const Registry& registry) { return registry.config().merge_policy == MergePolicy::join; }

// The two lists cost 80 bytes for each entry. A sketch costs about 300 for each difference, with the entries it finds.
bool lists_are_cheaper(const Registry& registry, std::size_t differences) { return differences > registry.size() / 4; }

// Returns a peer's heartbeat list, sorted by fingerprint. Counts what it refuses.
std::optional<std::vector<ListedHeartbeat>> read_heartbeats(Registry& registry, std::string_view text) {
  const std::size_t limit = std::max(registry.size(), registry.config().limits.max_entries);
  if (text.size() / kListedHeartbeatChars > limit) {
    registry.count_refusal(Refusal::too_many_entries);
    text = text.substr(0, limit * kListedHeartbeatChars);
  }
  auto list = decode_heartbeats(text);
  if (list) {
    std::sort(list->begin(), list->end(),
              [](const auto& a, const auto& b) { return a.static_fingerprint < b.static_fingerprint; });
  } else {
    registry.count_refusal(Refusal::invalid_sketch);
  }
  return list;
}

// Returns the item of a sorted list that differs from a stored entry at most by heartbeats, or null.
const ListedHeartbeat* find_listed(Registry& registry, Slot slot, const std::vector<ListedHeartbeat>& list) {
  const std::uint64_t wanted = registry.static_fingerprint(slot);
  const auto item = std::partition_point(list.begin(), list.end(),
                                         [&](const auto& each) { return each.static_fingerprint < wanted; });
  if (item == list.end() || item->static_fingerprint != wanted) {
    return nullptr;
  }
  // A signature covers the version, so another version is another entry.
  const crdt::Entry& entry = registry.entry(slot);
  return entry.is_signed() && entry.version() != item->version ? nullptr : &*item;
}

bool equals_listed(const crdt::Entry& entry, const ListedHeartbeat& item) {
  return entry.version() == item.version && entry.view().last_heartbeat == item.last_heartbeat;
}

bool is_newer_than_listed(const crdt::Entry& entry, const ListedHeartbeat& item) {
  return entry.version() > item.version || entry.last_heartbeat_us() > item.last_heartbeat.us;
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

Gossip::Effect Gossip::digest_to(const Registry& registry, std::string_view node, bool versions,
                                 const std::optional<std::string>& sketch) const {
  Effect effect;
  effect.to = node;
  effect.versions = versions;
  effect.stamps = options_.extended_digest;
  effect.sketch = sketch;
  effect.accepts_heartbeats = sketch && uses_heartbeat_lists(registry);
  return effect;
}

Gossip::Effect Gossip::heartbeats_to(Registry& registry, std::string_view node, const HeartbeatFilter* filter,
                                     std::int64_t now_us) const {
  std::vector<ListedHeartbeat> list;
  list.reserve(registry.size());
  for (const Slot slot : all_entries(registry, now_us)) {
    const crdt::Entry& entry = registry.entry(slot);
    list.push_back({.static_fingerprint = registry.static_fingerprint(slot),
                    .last_heartbeat = entry.view().last_heartbeat,
                    .version = entry.version(),
                    .needs_entry = filter != nullptr && !filter->allows(entry)});
  }
  Effect effect = digest_to(registry, node, false, std::nullopt);
  effect.heartbeats = encode_heartbeats(list);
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
    effects.push_back(digest_to(registry, *node, !understands, sketch));
    note_sketch_sent(*node, now_us);
  }
  if (known_.empty()) {
    effects.push_back(digest_to(registry, {}, true, sketch));
  }
  return effects;
}

std::vector<Gossip::Effect> Gossip::anti_entropy(Registry& registry, std::int64_t now_us, const Random& random) {
  const std::vector<const std::string*> nodes = choose_peers(registry, 1, now_us, random);
  const std::string_view node = nodes.empty() ? std::string_view() : std::string_view(*nodes.front());
  note_sketch_sent(node, now_us);
  const std::optional<std::string> sketch = smallest_sketch(registry, now_us);
  Effects effects{digest_to(registry, node, true, sketch)};
  if (options_.can_broadcast && !node.empty()) {
    effects.push_back(digest_to(registry, {}, true, sketch));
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
                                              std::int64_t now_us, HeartbeatFilter* filter) {
  note_node(from, now_us);
  const bool stamps = digest.stamps && options_.extended_digest;
  // A reply with versions never has `stamps`, whatever its sender understands.
  if (const auto peer = peers_.find(from); peer != peers_.end() && (stamps || !digest.reply)) {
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
  if (stamps && digest.heartbeats && uses_heartbeat_lists(registry)) {
    on_heartbeats(registry, from, digest, filter, now_us, effects);
    return effects;
  }
  if (stamps && digest.sketch) {
    if (const auto theirs = Sketch::decode(*digest.sketch)) {
      on_sketch(registry, from, *theirs, digest.accepts_heartbeats, filter, now_us, effects);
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

void Gossip::on_sketch(Registry& registry, std::string_view from, const Sketch& theirs, bool accepts_heartbeats,
                       const HeartbeatFilter* filter, std::int64_t now_us, Effects& out) {
  if (theirs == Sketch(theirs.level())) {  // the peer has just started, and has no entries
    send_entries(from, all_entries(registry, now_us), out);
    return;
  }
  const Sketch& ours = registry.sketch(theirs.level(), now_us);
  if (auto differences = ours.differences(theirs)) {
    send_entries(from, with_fingerprints(registry, now_us, std::move(differences->mine)), out);
    if (!differences->theirs.empty()) {
      Effect response = digest_to(registry, from, false, std::nullopt);
      response.reply = true;
      response.want = std::move(differences->theirs);
      out.push_back(std::move(response));
    }
    return;
  }
  const std::size_t differences = ours.estimate(theirs);
  const std::size_t level = level_after(theirs, differences);
  const bool overflows = level == Sketch::kLevels;
  if (accepts_heartbeats && uses_heartbeat_lists(registry) && (overflows || lists_are_cheaper(registry, differences))) {
    out.push_back(heartbeats_to(registry, from, filter, now_us));
  } else if (overflows) {
    on_overflow(registry, from, now_us, out);
  } else {
    out.push_back(digest_to(registry, from, false, registry.sketch(level, now_us).encode()));
    out.back().reply = true;
    note_sketch_sent(from, now_us);
  }
}

// The difference fits no sketch, and the peer takes no heartbeat list.
void Gossip::on_overflow(Registry& registry, std::string_view from, std::int64_t now_us, Effects& out) const {
  const Slots shared = all_entries(registry, now_us);
  // Neither a heartbeat nor a removal changes the version of a signed entry, and an empty list would ask for nothing.
  const auto is_signed = [&](Slot slot) { return registry.entry(slot).is_signed(); };
  if (!shared.empty() && std::none_of(shared.begin(), shared.end(), is_signed)) {
    // An agent that has moved can have a lower version than the peer's old copy, which lives for a lifetime at most.
    const std::int64_t recent_us = saturating_add(now_us, -registry.config().expire_after_us);
    const auto is_recent = [&](Slot slot) { return registry.entry(slot).view().registered_at.us > recent_us; };
    send_entries(from, entries_to_gossip(registry, now_us, is_recent), out);
    out.push_back(digest_to(registry, from, true, std::nullopt));  // not a `reply`, so the peer can send its versions
    return;
  }
  // The request goes before our entries, or the peer would include them in its response.
  Effect request = digest_to(registry, from, false, std::nullopt);
  request.reply = request.all = true;
  out.push_back(std::move(request));
  send_entries(from, shared, out);
}

// Takes the newer heartbeats, and sends the entries that the peer lacks. Our own list then does the same for the peer.
void Gossip::on_heartbeats(Registry& registry, std::string_view from, const Digest& digest, HeartbeatFilter* filter,
                           std::int64_t now_us, Effects& out) const {
  const auto list = read_heartbeats(registry, digest.heartbeats.value_or(""));
  if (!list) {
    return;
  }
  Slots to_send;
  std::size_t agreed = 0;
  for (const Slot slot : all_entries(registry, now_us)) {
    const crdt::Entry& entry = registry.entry(slot);
    const ListedHeartbeat* const item = find_listed(registry, slot, *list);
    if (item == nullptr) {
      to_send.push_back(slot);
      continue;
    }
    if (!equals_listed(entry, *item) && (filter == nullptr || filter->allows(entry))) {
      const Registry::Merged merged = registry.merge_heartbeat(slot, item->last_heartbeat, item->version, now_us);
      if (merged.change == Registry::Change::changed && filter != nullptr) {
        filter->note_renewed(entry);
      }
    }
    if (equals_listed(entry, *item)) {
      ++agreed;
    } else if (item->needs_entry && is_newer_than_listed(entry, *item)) {
      to_send.push_back(slot);
    }
  }
  send_entries(from, to_send, out);
  if (agreed < list->size() && !digest.reply) {
    out.push_back(heartbeats_to(registry, from, filter, now_us));
    out.back().reply = true;
  }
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
    Effect response = digest_to(registry, from, true, std::nullopt);
    response.unlisted = std::move(unlisted);
    response.stamps = false;
    response.reply = true;
    out.push_back(std::move(response));
  }
}

}  // namespace peercore::registry
