#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/test_keys.hpp"
#include "peercore/registry/gossip.hpp"

namespace peercore::registry::testing {

/// What goes from node to node, with its own bytes. `gossip_messages.cpp` makes dicts of the same.
struct Message {
  std::string from;
  std::string to;
  Gossip::Effect::Kind kind = Gossip::Effect::Kind::digest;
  std::vector<std::pair<std::string, std::int64_t>> versions;
  bool stamps = false;
  bool reply = false;
  bool all = false;
  std::optional<std::string> sketch;
  bool accepts_heartbeats = false;
  std::optional<std::string> heartbeats;
  std::vector<std::uint64_t> want;
  std::vector<crdt::Entry> entries;
};

struct NoHeartbeats final : Gossip::HeartbeatFilter {
  [[nodiscard]] bool allows(const crdt::Entry& /*stored*/) const override { return false; }
  void note_renewed(const crdt::Entry& /*stored*/) override {}
};

/// A registry that gossips: what the bindings are to Python, as plain C++.
class GossipNode {
 public:
  GossipNode(Config config, Gossip::Options options) : registry_(std::move(config)), gossip_(std::move(options)) {}

  [[nodiscard]] Registry& registry() noexcept { return registry_; }
  [[nodiscard]] const Registry& registry() const noexcept { return registry_; }
  [[nodiscard]] Gossip& gossip() noexcept { return gossip_; }
  [[nodiscard]] const std::string& id() const noexcept { return registry_.config().node_id; }

  /// Makes it a node that neither offers nor sends heartbeat lists, like one with v1.2's merge policy.
  void ignore_heartbeat_lists() noexcept { knows_heartbeat_lists_ = false; }
  /// Makes it a node whose application checks every entry, so that it takes no heartbeat from a list.
  void insist_on_entries() noexcept { insists_on_entries_ = true; }

  [[nodiscard]] std::vector<Message> round(std::int64_t now_us, const Gossip::Random& random) {
    return messages(gossip_.round(registry_, now_us, random), now_us);
  }
  [[nodiscard]] std::vector<Message> anti_entropy(std::int64_t now_us, const Gossip::Random& random) {
    return messages(gossip_.anti_entropy(registry_, now_us, random), now_us);
  }

  /// Takes in a message; the answers to it.
  [[nodiscard]] std::vector<Message> receive(const Message& message, std::int64_t now_us) {
    if (message.kind == Gossip::Effect::Kind::entries) {
      gossip_.note_node(message.from, now_us);
      for (const crdt::Entry& entry : message.entries) {
        merge(entry, now_us);
      }
      return {};
    }
    Gossip::Digest digest;
    for (const auto& [id, version] : message.versions) {
      digest.versions.push_back({test::key_of(id), version});
    }
    digest.stamps = message.stamps;
    digest.reply = message.reply;
    digest.all = message.all;
    digest.want = message.want;
    if (message.sketch) {
      digest.sketch = *message.sketch;
    }
    digest.accepts_heartbeats = message.accepts_heartbeats && knows_heartbeat_lists_;
    if (message.heartbeats && knows_heartbeat_lists_) {
      digest.heartbeats = *message.heartbeats;
    }
    NoHeartbeats none;
    return messages(gossip_.on_digest(registry_, message.from, digest, now_us, insists_on_entries_ ? &none : nullptr),
                    now_us);
  }

  Registry::Merged merge(const crdt::Entry& entry, std::int64_t now_us) {
    const crdt::EntryView view = entry.view();
    const auto merged = registry_.merge(test::key_of(view.entity_id), view, now_us);
    if (merged.change == Registry::Change::added || merged.change == Registry::Change::changed) {
      gossip_.note_owner(view.node_id);
    }
    return merged;
  }

  [[nodiscard]] std::vector<Message> messages(const std::vector<Gossip::Effect>& effects, std::int64_t now_us) const {
    std::vector<Message> made;
    made.reserve(effects.size());
    for (const Gossip::Effect& effect : effects) {
      Message& message = made.emplace_back();
      message.from = id();
      message.to = effect.to;
      message.kind = effect.kind;
      message.stamps = effect.stamps;
      message.reply = effect.reply;
      message.all = effect.all;
      message.sketch = effect.sketch;
      message.accepts_heartbeats = effect.accepts_heartbeats && knows_heartbeat_lists_;
      message.heartbeats = effect.heartbeats;
      message.want = effect.want;
      if (effect.versions) {
        message.versions = versions(now_us, {effect.unlisted.begin(), effect.unlisted.end()});
      }
      for (const Registry::Slot slot : effect.slots) {
        message.entries.emplace_back(registry_.entry(slot).view());
      }
    }
    return made;
  }

  /// Calls `visit` with the slot of each entry.
  template <class Visit>
  void each(Visit&& visit) const {
    for (const OrderedSlots::Item& item : registry_.slots().items()) {
      if (item.slot != OrderedSlots::kErased) {
        visit(item.slot);
      }
    }
  }

 private:
  // v1.2's `get_digest`.
  [[nodiscard]] std::vector<std::pair<std::string, std::int64_t>> versions(
      std::int64_t now_us, const std::set<Registry::Slot>& unlisted) const {
    std::vector<std::pair<std::string, std::int64_t>> list;
    each([&](Registry::Slot slot) {
      if (!registry_.is_expired(slot, now_us) && !unlisted.contains(slot)) {
        list.emplace_back(registry_.entry(slot).view().entity_id, registry_.entry(slot).version());
      }
    });
    return list;
  }

  Registry registry_;
  Gossip gossip_;
  bool knows_heartbeat_lists_ = true;
  bool insists_on_entries_ = false;
};

}  // namespace peercore::registry::testing
