#include "peercore/registry/gossip.hpp"

#include <map>
#include <set>
#include <string>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "registry/gossip_exchange.hpp"

namespace peercore::registry {
namespace {

using namespace testing;
using ::testing::ElementsAre;
using ::testing::IsEmpty;
using ::testing::SizeIs;

// ---- who is known

TEST(GossipNodes, OwnIdAndTheEmptyOneAreNobody) {
  Gossip gossip(options());
  gossip.note_node("self", kNow);
  gossip.note_node("", kNow);
  EXPECT_THAT(gossip.known_nodes(), IsEmpty());
  gossip.note_node("b", kNow);
  gossip.note_node("b", kNow);
  gossip.note_node("a", kNow);
  EXPECT_THAT(gossip.known_nodes(), ElementsAre("a", "b"));
}

TEST(GossipNodes, AreBounded) {
  Gossip::Options few = options();
  few.max_known_nodes = 2;
  Gossip gossip(few);
  for (const char* node : {"a", "b", "c", "a"}) {
    gossip.note_node(node, kNow);
  }
  EXPECT_THAT(gossip.known_nodes(), ElementsAre("a", "b"));
  gossip.forget_node("a");
  gossip.forget_node("never known");
  gossip.note_node("c", kNow);
  EXPECT_THAT(gossip.known_nodes(), ElementsAre("b", "c"));
}

TEST(GossipNodes, OwnersThatHaveSentNothingAreHalfAtMost) {
  Gossip::Options few = options();
  few.max_known_nodes = 4;
  Gossip gossip(few);
  for (const char* owner : {"x", "y", "z", "self", ""}) {
    gossip.note_owner(owner);
  }
  EXPECT_THAT(gossip.known_nodes(), ElementsAre("x", "y"));
  for (const char* node : {"a", "b", "c"}) {
    gossip.note_node(node, kNow);
  }
  EXPECT_THAT(gossip.known_nodes(), ElementsAre("a", "b", "x", "y"));
}

TEST(GossipNodes, SilentOnesAreForgottenUnlessTheyOwnAnEntry) {
  Gossip::Options start = options();
  start.remembered_nodes = 0;
  start.bootstrap = {"seed", "self", ""};
  GossipNode node = node_of(start);
  EXPECT_THAT(node.gossip().known_nodes(), ElementsAre("seed"));
  store(node, values("agent", 1, "owner"));
  node.gossip().note_node("gone", kNow);
  node.gossip().note_node("heard", kNow + 60 * kSecond);
  node.gossip().forget_silent(node.registry(), kNow + 600 * kSecond);
  EXPECT_THAT(node.gossip().known_nodes(), ElementsAre("gone", "heard", "owner", "seed"));
  node.gossip().forget_silent(node.registry(), kNow + 601 * kSecond);
  EXPECT_THAT(node.gossip().known_nodes(), ElementsAre("heard", "owner", "seed"));
  node.registry().erase(node.registry().find(test::key_of("agent")));
  node.gossip().forget_silent(node.registry(), kNow + 601 * kSecond);
  EXPECT_THAT(node.gossip().known_nodes(), ElementsAre("heard", "seed"));
  node.gossip().forget_node("seed");
  EXPECT_THAT(node.gossip().known_nodes(), ElementsAre("heard"));
}

// Two halves of a cluster that were cut off from each other for long have to meet again.
TEST(GossipNodes, TheLastOnesToFallSilentAreRemembered) {
  Gossip::Options start = options();
  start.remembered_nodes = 2;
  GossipNode node = node_of(start);
  node.gossip().note_owner("never heard");
  for (int i = 0; i < 5; ++i) {
    node.gossip().note_node(test::numbered("n", static_cast<std::size_t>(i)), kNow + i);
  }
  node.gossip().forget_silent(node.registry(), kNow + 3600 * kSecond);
  EXPECT_THAT(node.gossip().known_nodes(), ElementsAre("n3", "n4"));
}

// v1.2 knew no nodes, and sent the whole digest to every callback.
TEST(GossipNodes, AnyTrafficMakesItsSenderKnown) {
  GossipNode self = node();
  GossipNode other = node("other");
  store(other, values("agent", 1, "third"));
  static_cast<void>(exchange(other, self));
  EXPECT_THAT(self.gossip().known_nodes(), ElementsAre("other", "third"));
}

// ---- rounds

TEST(GossipRound, GoesToTheBoundedNumberOfNodes) {
  GossipNode self = node();
  Numbers numbers(2);
  std::map<std::string, int> chosen;
  for (int i = 0; i < 10; ++i) {
    self.gossip().note_node(test::numbered("n", static_cast<std::size_t>(i)), kNow);
  }
  for (int round = 0; round < 1000; ++round) {
    std::set<std::string> to;
    for (const Message& message : self.round(kNow, numbers.function())) {
      to.insert(message.to);
      ++chosen[message.to];
    }
    EXPECT_THAT(to, SizeIs(3)) << "nobody twice";
  }
  EXPECT_EQ(self.gossip().rounds(), 1000U);
  EXPECT_THAT(chosen, SizeIs(10));
  for (const auto& [to, times] : chosen) {
    EXPECT_NEAR(times, 300, 60) << to;
  }
}

// Entries can name any number of owners that do not exist.
TEST(GossipRound, GoesMostlyToThoseWhoHaveBeenHeard) {
  Gossip::Options start = options();
  start.bootstrap = {"seed"};
  GossipNode self = node_of(start);
  Numbers numbers(7);
  std::map<std::string, int> chosen;
  for (int i = 0; i < 1000; ++i) {
    self.gossip().note_owner(test::numbered("made up ", static_cast<std::size_t>(i)));
  }
  for (const char* heard : {"a", "b", "c"}) {
    self.gossip().note_node(heard, kNow);
  }
  for (int round = 0; round < 1000; ++round) {
    const auto messages = self.round(kNow, numbers.function());
    EXPECT_THAT(messages, SizeIs(3));
    for (const Message& message : messages) {
      ++chosen[message.to];
    }
  }
  for (const char* heard : {"a", "b", "c", "seed"}) {
    EXPECT_NEAR(chosen[heard], 3000.0 * 3 / 4 / 4, 75) << heard;
  }
}

TEST(GossipRound, GoesToAtMostOneSuspectEvenAmongSeeds) {
  Gossip::Options start = options();
  for (std::size_t i = 0; i < 30; ++i) {
    start.bootstrap.push_back(test::numbered("dead seed ", i));
  }
  GossipNode self = node_of(start);
  for (std::size_t i = 0; i < 30; ++i) {
    self.gossip().note_node(test::numbered("dead ", i), kNow - 121 * kSecond);
  }
  self.gossip().note_node("a", kNow);
  self.gossip().note_node("b", kNow);
  Numbers numbers(8);
  for (int round = 0; round < 100; ++round) {
    std::set<std::string> to;
    for (const Message& message : self.round(kNow, numbers.function())) {
      to.insert(message.to);
    }
    EXPECT_THAT(to, ElementsAre("a", "b", ::testing::StartsWith("dead")));
  }
}

// Gives each of `count` other nodes an agent whose last heartbeat was at `heartbeat_us`.
void store_agents(GossipNode& self, const char* prefix, std::size_t count, std::int64_t heartbeat_us) {
  for (std::size_t i = 0; i < count; ++i) {
    const std::string id = test::numbered(prefix, i);
    store(self, values(id, 1, test::numbered("owner ", i)));
    self.registry().set_last_heartbeat(self.registry().find(test::key_of(id)), {heartbeat_us, 0});
  }
}

TEST(GossipRound, AlsoGoesToABoundedNumberOfOwnersWhoseEntriesExpireSoon) {
  GossipNode self = node();
  Numbers numbers(9);
  store_agents(self, "agent ", 100, kNow);
  EXPECT_THAT(self.round(kNow + 70 * kSecond, numbers.function()), SizeIs(3));
  EXPECT_THAT(self.round(kNow + 90 * kSecond, numbers.function()), SizeIs(3 + 64));
  EXPECT_THAT(self.round(kNow + 91 * kSecond, numbers.function()), SizeIs(3)) << "they were just asked";
  EXPECT_THAT(self.round(kNow + 121 * kSecond, numbers.function()), SizeIs(3)) << "the entries have expired";
}

TEST(GossipRound, AStoppedAgentOfALiveNodeCostsNoDigest) {
  GossipNode self = node();
  Numbers numbers(10);
  store_agents(self, "stopped ", 20, kNow - 90 * kSecond);
  store_agents(self, "running ", 10, kNow);
  for (std::size_t i = 10; i < 20; ++i) {
    self.gossip().note_node(test::numbered("owner ", i), kNow);
  }
  EXPECT_THAT(self.round(kNow, numbers.function()), SizeIs(3));
}

TEST(GossipRound, GoesToAllWhenThereIsNoBound) {
  Gossip::Options all = options();
  all.max_gossip_peers = 0;
  GossipNode self = node_of(all);
  Numbers numbers(3);
  for (const char* other : {"a", "b", "c", "d", "e"}) {
    self.gossip().note_node(other, kNow);
  }
  EXPECT_THAT(self.round(kNow, numbers.function()), SizeIs(5));
}

TEST(GossipRound, WithNobodyKnownTurnsToWhoeverListens) {
  GossipNode self = node();
  Numbers numbers(4);
  store(self, values("agent", 3));
  self.gossip().forget_node("other");
  for (const auto& messages : {self.round(kNow, numbers.function()), self.anti_entropy(kNow, numbers.function())}) {
    ASSERT_THAT(messages, SizeIs(1));
    EXPECT_EQ(messages[0].to, "");
    EXPECT_THAT(messages[0].versions, ElementsAre(std::pair<std::string, std::int64_t>("agent", 3)));
    EXPECT_TRUE(messages[0].stamps);
    EXPECT_FALSE(messages[0].reply);
    EXPECT_EQ(messages[0].sketch, self.registry().sketch(0, kNow).encode());
  }
}

TEST(GossipRound, AntiEntropyIsAlsoBroadcastIfTheTransportCanDoThat) {
  Gossip::Options broadcasting = options("self", true);
  broadcasting.can_broadcast = true;
  GossipNode self = node_of(broadcasting);
  Numbers numbers(4);
  store(self, values("agent", 3));
  self.gossip().forget_node("other");
  EXPECT_THAT(self.anti_entropy(kNow, numbers.function()), SizeIs(1)) << "without peers, one broadcast is enough";

  self.gossip().note_node("other", kNow);
  const auto messages = self.anti_entropy(kNow, numbers.function());
  ASSERT_THAT(messages, SizeIs(2));
  EXPECT_EQ(messages[0].to, "other");
  EXPECT_EQ(messages[1].to, "");
  EXPECT_THAT(messages[1].versions, SizeIs(1));
  EXPECT_EQ(messages[1].sketch, messages[0].sketch);
}

TEST(GossipRound, ListOfVersionsOnlyForThoseWhoNeedIt) {
  GossipNode self = node();
  GossipNode other = node("other");
  Numbers numbers(5);
  store(self, values("agent"));
  EXPECT_THAT(self.round(kNow, numbers.function())[0].versions, SizeIs(1)) << "what it understands is not known yet";
  static_cast<void>(exchange(other, self));
  const auto messages = self.round(kNow, numbers.function());
  ASSERT_THAT(messages, SizeIs(1));
  EXPECT_THAT(messages[0].versions, IsEmpty());
  EXPECT_TRUE(messages[0].sketch);
  // Now and then nothing depends on what is believed.
  EXPECT_THAT(self.anti_entropy(kNow, numbers.function())[0].versions, SizeIs(1));

  // A node that came back as v1.2 is noticed by its first digest.
  Message of_v1_2;
  of_v1_2.from = "other";
  of_v1_2.versions = {{"agent", 1}};
  EXPECT_THAT(self.receive(of_v1_2, kNow), IsEmpty());
  EXPECT_THAT(self.round(kNow, numbers.function())[0].versions, SizeIs(1));
}

TEST(GossipRound, WithoutTheExtensionOnlyMessagesOfV12) {
  GossipNode self = node("self", false);
  GossipNode other = node("other", true);
  Numbers numbers(6);
  store(self, values("agent"));
  static_cast<void>(exchange(other, self));
  for (const auto& messages : {self.round(kNow, numbers.function()), self.anti_entropy(kNow, numbers.function())}) {
    ASSERT_THAT(messages, SizeIs(1));
    EXPECT_FALSE(messages[0].stamps);
    EXPECT_FALSE(messages[0].sketch);
    EXPECT_THAT(messages[0].versions, SizeIs(1));
  }
  EXPECT_THAT(other.round(kNow, numbers.function())[0].versions, SizeIs(1)) << "the other one has understood that";
}

}  // namespace
}  // namespace peercore::registry
