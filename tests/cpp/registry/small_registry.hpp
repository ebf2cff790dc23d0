#pragma once

#include <cstdint>
#include <limits>
#include <string>
#include <vector>

#include "base/test_keys.hpp"
#include "crdt/entry_values.hpp"
#include "peercore/registry/registry.hpp"
#include "registry/test_time.hpp"

namespace peercore::registry::testing {

using crdt::Hlc;
using crdt::Status;
using crdt::testing::Counts;
using crdt::testing::Values;
using crdt::testing::values_of;

constexpr std::int64_t kMost = std::numeric_limits<std::int64_t>::max();

inline Config config_of(const std::string& node) {
  Config config;
  config.node_id = node;
  return config;
}

/// An entry as another node would send it: stamped and alive at `now`.
inline Values arriving(const std::string& id, const std::string& node = "node-b", std::int64_t now = kNow) {
  Values values;
  values.entity_id = id;
  values.node_id = node;
  values.registered_at = values.last_heartbeat = {now, 0};
  values.hlc = {now / 1000, 0};
  values.clock = {{node, 1}};
  return values;
}

inline KeyView key_of(const std::string& id) { return test::key_of(id); }

inline Registry::Merged merge(Registry& registry, const Values& values, std::int64_t now = kNow) {
  return registry.merge(key_of(values.entity_id), values.entry().view(), now);
}

inline Registry::Merged register_local(Registry& registry, const std::string& id, std::int64_t now = kNow) {
  Values values;
  values.entity_id = id;
  return registry.register_local(key_of(id), values.entry().view(), now);
}

/// What the registry holds under an id; it must be there.
inline Values held(const Registry& registry, const std::string& id) {
  return values_of(registry.entry(registry.find(key_of(id))).view());
}

inline bool contains(const Registry& registry, const std::string& id) {
  return registry.find(key_of(id)) != Registry::kNone;
}

/// Ids in the order of a list; none for no list.
inline std::vector<std::string> ids_in(const Registry& registry, const OrderedSlots* slots) {
  std::vector<std::string> ids;
  for (const OrderedSlots::Item& item : slots != nullptr ? slots->items() : std::vector<OrderedSlots::Item>{}) {
    if (item.slot != OrderedSlots::kErased) {
      ids.emplace_back(registry.key(item.slot).text);
    }
  }
  return ids;
}

inline std::vector<std::string> ids_in(const Registry& registry) { return ids_in(registry, &registry.slots()); }

inline std::vector<std::string> ids_with(const Registry& registry, const std::string& capability) {
  return ids_in(registry, registry.with_capability(capability));
}

/// A sketch made anew from what is shared.
inline Sketch sketch_from_scratch(Registry& registry, std::size_t level, std::int64_t now) {
  Sketch sketch(level);
  for (const OrderedSlots::Item& item : registry.slots().items()) {
    if (item.slot != OrderedSlots::kErased && registry.is_shared(item.slot, now)) {
      sketch.add(crdt::fingerprint(registry.entry(item.slot).view()));
    }
  }
  return sketch;
}

/// Sends all that `from` shares to `to`.
inline void gossip(const Registry& from, Registry& to, std::int64_t now = kNow) {
  for (const OrderedSlots::Item& item : from.slots().items()) {
    if (item.slot != OrderedSlots::kErased && from.is_shared(item.slot, now)) {
      merge(to, values_of(from.entry(item.slot).view()), now);
    }
  }
}

}  // namespace peercore::registry::testing
