// What it costs two nodes that differ little to agree, in bytes of JSON.

#include <algorithm>
#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "base/test_keys.hpp"
#include "gtest/gtest.h"
#include "registry/gossip_node.hpp"
#include "sim/cluster.hpp"
#include "sim/wire_text.hpp"

namespace peercore::registry::sim {
namespace {

using test::key_of;
using test::numbered;

constexpr std::int64_t kNow = 1'767'323'045 * kSecond;
constexpr std::size_t kEntries = 10'000;
constexpr std::size_t kChanged = 10;

GossipNode node(const std::string& id) {
  Config config;
  config.node_id = id;
  Gossip::Options options;
  options.node_id = id;
  return {config, options};
}

void register_agent(GossipNode& node, std::size_t number, const std::string& endpoint) {
  const std::string id = numbered("agent-", number);
  std::string capabilities;
  for (const char* capability : {"review", "code", "translate"}) {
    crdt::TextList::append(capabilities, capability);
  }
  crdt::EntryView view;
  view.entity_id = view.entity_name = id;
  view.endpoint = endpoint;
  view.capabilities = {capabilities, 3};
  ASSERT_EQ(node.registry().register_local(key_of(id), view, kNow).refusal, Refusal::none);
}

struct Cost {
  std::size_t first_digest = 0;
  std::size_t overhead = 0;  ///< of all messages after the first, entries left out
  std::size_t entries = 0;
  std::size_t messages = 0;
};

/// Hands one digest of `a` to `b`, and all that follows from it back and forth.
Cost reconcile(GossipNode& a, GossipNode& b) {
  Cost cost;
  std::vector<Message> waiting = a.round(kNow, [] { return 0; });
  cost.first_digest = wire_text(waiting.front()).size();
  while (!waiting.empty()) {
    std::vector<Message> answers;
    for (const Message& message : waiting) {
      ++cost.messages;
      const std::size_t size = wire_text(message).size();
      const bool is_first = cost.messages == 1;
      (message.kind == Gossip::Effect::Kind::entries ? cost.entries : cost.overhead) += is_first ? 0 : size;
      for (Message& answer : (message.from == a.id() ? b : a).receive(message, kNow)) {
        answers.push_back(std::move(answer));
      }
    }
    waiting = std::move(answers);
  }
  return cost;
}

// The goal is 4 KB after the first round trip, in which nodes find out what the other understands.
TEST(Reconciliation, TenOfTenThousandEntriesCostFourKilobytes) {
  GossipNode a = node("a");
  GossipNode b = node("b");
  for (std::size_t i = 0; i < kEntries; ++i) {
    register_agent(a, i, "http://10.0.0.1:8001");
  }
  a.gossip().note_node("b", kNow);
  b.gossip().note_node("a", kNow);
  reconcile(b, a);
  ASSERT_EQ(a.registry().sketch(2, kNow), b.registry().sketch(2, kNow));

  for (std::size_t i = 0; i < kChanged; ++i) {
    register_agent(i % 2 == 0 ? a : b, i * 997, "http://10.0.0.2:8001");
  }
  const Cost cost = reconcile(a, b);
  RecordProperty("first_digest_bytes", static_cast<int>(cost.first_digest));
  RecordProperty("overhead_bytes", static_cast<int>(cost.overhead));
  RecordProperty("entry_bytes", static_cast<int>(cost.entries));
  EXPECT_EQ(a.registry().sketch(2, kNow), b.registry().sketch(2, kNow));
  EXPECT_LE(cost.first_digest, 1500U) << "one sketch, no list of versions";
  EXPECT_LE(cost.first_digest + cost.overhead, 2048U);
  // Fingerprints do not tell which of two states is newer, so whoever answers first also sends its five old ones.
  EXPECT_LE(cost.entries, kChanged * 3 / 2 * 400);
  EXPECT_LE(cost.messages, 4U);

  const Cost quiet = reconcile(a, b);
  EXPECT_EQ(quiet.messages, 1U);
  EXPECT_EQ(quiet.overhead + quiet.entries, 0U);
}

// A node that knows nothing gets everything, without messages that cannot help.
TEST(Reconciliation, AnEmptyNodeGetsEverythingAtOnce) {
  GossipNode a = node("a");
  GossipNode b = node("b");
  for (std::size_t i = 0; i < kEntries; ++i) {
    register_agent(a, i, "http://10.0.0.1:8001");
  }
  b.gossip().note_node("a", kNow);
  const Cost cost = reconcile(b, a);
  EXPECT_EQ(b.registry().size(), kEntries);
  EXPECT_EQ(cost.messages, 1 + kEntries / 1000) << "the digest, and everything in batches";
  EXPECT_EQ(cost.overhead, 0U);
}

}  // namespace
}  // namespace peercore::registry::sim
