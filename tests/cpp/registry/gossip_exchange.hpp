#pragma once

#include <cstdint>
#include <deque>
#include <iterator>
#include <random>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "crdt/entry_values.hpp"
#include "gtest/gtest.h"
#include "registry/gossip_node.hpp"
#include "registry/test_time.hpp"

namespace peercore::registry::testing {

using crdt::testing::Values;

inline Values values(const std::string& id, std::int64_t version = 1, const std::string& node = "other") {
  Values values;
  values.entity_id = id;
  values.node_id = node;
  values.version = version;
  values.clock = {{node, version}};
  values.registered_at = values.last_heartbeat = {kNow - kSecond, 0};
  values.hlc = {(kNow - kSecond) / 1000 + version, 0};
  return values;
}

inline Gossip::Options options(const std::string& id = "self", bool extended = true) {
  Gossip::Options options;
  options.node_id = id;
  options.extended_digest = extended;
  return options;
}

inline GossipNode node_of(const Gossip::Options& options) {
  Config config;
  config.node_id = options.node_id;
  return {config, options};
}
inline GossipNode node(const std::string& id = "self", bool extended = true) { return node_of(options(id, extended)); }

inline void store(GossipNode& node, const Values& values) {
  ASSERT_EQ(node.merge(values.entry(), kNow).refusal, Refusal::none);
}

inline void store_many(GossipNode& node, const std::string& prefix, std::size_t number) {
  for (std::size_t i = 0; i < number; ++i) {
    store(node, values(test::numbered(prefix, i)));
  }
}

inline std::vector<std::string> ids(const Message& message) {
  std::vector<std::string> ids;
  for (const crdt::Entry& entry : message.entries) {
    ids.emplace_back(entry.view().entity_id);
  }
  return ids;
}

/// All that a node shares, by fingerprint.
inline std::set<std::uint64_t> shared(GossipNode& node, std::int64_t now_us = kNow) {
  std::set<std::uint64_t> found;
  node.each([&](Registry::Slot slot) {
    if (node.registry().is_shared(slot, now_us)) {
      found.insert(node.registry().fingerprint(slot));
    }
  });
  return found;
}

/// Hands messages over until there are none, in their order.
struct Traffic {
  std::size_t digests = 0;
  std::size_t entry_messages = 0;
  std::size_t entries = 0;
};
inline Traffic run(GossipNode& a, GossipNode& b, std::vector<Message> first) {
  Traffic traffic;
  std::deque<Message> waiting(std::make_move_iterator(first.begin()), std::make_move_iterator(first.end()));
  while (!waiting.empty() && traffic.digests < 100) {
    const Message message = std::move(waiting.front());
    waiting.pop_front();
    (message.kind == Gossip::Effect::Kind::digest ? traffic.digests : traffic.entry_messages) += 1;
    traffic.entries += message.entries.size();
    for (Message& answer : (message.from == a.id() ? b : a).receive(message, kNow)) {
      waiting.push_back(std::move(answer));
    }
  }
  return traffic;
}

class Numbers {
 public:
  explicit Numbers(std::uint64_t seed) : random_(seed) {}
  Gossip::Random function() {
    return [this] { return random_(); };
  }
  std::uint64_t below(std::uint64_t end) { return random_() % end; }

 private:
  std::mt19937_64 random_;
};

/// One exchange that `a` begins.
inline Traffic exchange(GossipNode& a, GossipNode& b) {
  Numbers numbers(1);
  a.gossip().note_node(b.id(), kNow);
  std::vector<Message> first;
  while (first.empty()) {
    first = a.round(kNow, numbers.function());
    std::erase_if(first, [&](const Message& message) { return message.to != b.id(); });
  }
  return run(a, b, std::move(first));
}

}  // namespace peercore::registry::testing
