// Clusters in virtual time, each from a seed. A seed that fails is in the message; PEERCORE_SIM_SEED=<seed> runs it
// alone.

#include <bit>
#include <cstdint>
#include <cstdlib>
#include <string>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "sim/cluster.hpp"

namespace peercore::registry::sim {
namespace {

using ::testing::IsEmpty;

constexpr std::uint64_t kBlocks = 10;

#if defined(__SANITIZE_ADDRESS__) || defined(__SANITIZE_THREAD__)
constexpr bool kInstrumented = true;
#elif defined(__has_feature)
#if __has_feature(address_sanitizer) || __has_feature(thread_sanitizer)
constexpr bool kInstrumented = true;
#else
constexpr bool kInstrumented = false;
#endif
#else
constexpr bool kInstrumented = false;
#endif

/// Seeds of one of the blocks in which they run, so that blocks can run side by side.
std::vector<std::uint64_t> seeds_of(std::uint64_t block) {
  if (const char* seed = std::getenv("PEERCORE_SIM_SEED"); seed != nullptr) {
    return block == 0 ? std::vector<std::uint64_t>{std::strtoull(seed, nullptr, 10)} : std::vector<std::uint64_t>{};
  }
  const std::uint64_t per_block = std::getenv("PEERCORE_SOAK") != nullptr ? 100 : kInstrumented ? 1 : 5;
  std::vector<std::uint64_t> seeds(per_block);
  for (std::uint64_t i = 0; i < per_block; ++i) {
    seeds[i] = block * per_block + i;
  }
  return seeds;
}

/// The rounds within which all agree: log2(n) + 4.
std::int64_t rounds_to_agree(const Cluster& cluster) {
  return static_cast<std::int64_t>(std::bit_width(cluster.size())) - 1 + 4;
}

/// A few entities are registered anew or deleted.
void change_some(Cluster& cluster, std::size_t entities) {
  for (std::uint64_t i = 0; i < 1 + entities / 20; ++i) {
    const std::size_t entity = cluster.below(entities);
    cluster.below(3) == 0 ? cluster.unregister_entity(entity) : cluster.register_entity(entity);
  }
}

/// A partition and its end, restarts and changes at any time; then a quiet while.
void live_through_trouble(Cluster& cluster, const Conditions& conditions) {
  constexpr std::uint64_t kRounds = 12;
  cluster.run(4 * conditions.gossip_interval);
  const std::uint64_t cut = cluster.below(kRounds / 2);
  const std::uint64_t healed = cut + 1 + cluster.below(kRounds / 2);
  for (std::uint64_t round = 0; round < kRounds; ++round) {
    if (round == cut) {
      cluster.partition(2 + cluster.below(2));
    }
    if (round == healed) {
      cluster.heal();
    }
    if (cluster.below(2) == 0) {
      cluster.restart(cluster.below(conditions.nodes));
    }
    change_some(cluster, conditions.nodes * conditions.entities_per_node);
    cluster.run(conditions.gossip_interval);
  }
  cluster.heal();
  cluster.run(4 * conditions.gossip_interval);
}

class Convergence : public ::testing::TestWithParam<std::uint64_t> {};

TEST_P(Convergence, AllAgreeSoonAfterTheLastChange) {
  for (const std::uint64_t seed : seeds_of(GetParam())) {
    SCOPED_TRACE("PEERCORE_SIM_SEED=" + std::to_string(seed));
    Conditions conditions;
    conditions.announces = seed % 2 == 0;
    conditions.listless_percent = conditions.checking_percent = 20;
    Cluster cluster(conditions, seed);
    const std::size_t entities = conditions.nodes * conditions.entities_per_node;
    live_through_trouble(cluster, conditions);
    change_some(cluster, entities);
    cluster.heartbeat_all();
    cluster.heartbeats_from_now_on(false);
    cluster.run(rounds_to_agree(cluster) * conditions.gossip_interval);
    EXPECT_THAT(cluster.disagreements(), IsEmpty());
    EXPECT_THAT(cluster.not_latest(), IsEmpty());
    EXPECT_THAT(cluster.faults(), IsEmpty());
  }
}

INSTANTIATE_TEST_SUITE_P(Seeds, Convergence, ::testing::Range(std::uint64_t{0}, kBlocks));

// What was deleted stays so while the tombstones go, also where an old copy sat on the far side of a partition.
TEST(Deletion, NothingComesBackUntilTombstonesAreGone) {
  for (const std::uint64_t seed : seeds_of(0)) {
    SCOPED_TRACE("PEERCORE_SIM_SEED=" + std::to_string(seed));
    Conditions conditions;
    conditions.nodes = 20;
    conditions.entities_per_node = 2;
    conditions.announces = seed % 2 == 0;
    Cluster cluster(conditions, seed);
    const std::size_t entities = conditions.nodes * conditions.entities_per_node;
    cluster.run(60 * kSecond);
    cluster.partition(2);
    cluster.run(5 * kSecond);
    for (std::size_t entity = 0; entity < entities; entity += 2) {
      cluster.unregister_entity(entity);
    }
    cluster.run(static_cast<std::int64_t>(10 + cluster.below(80)) * kSecond);
    cluster.heal();
    cluster.run(60 * kSecond);
    EXPECT_EQ(cluster.tombstones(), conditions.nodes * entities / 2);
    EXPECT_THAT(cluster.not_latest(), IsEmpty());
    cluster.run(700 * kSecond);
    EXPECT_EQ(cluster.tombstones(), 0U);
    EXPECT_THAT(cluster.not_latest(), IsEmpty());
    EXPECT_THAT(cluster.faults(), IsEmpty());
  }
}

// ---- a cluster that is half switched

/// Three nodes with v1.2's intervals. They leave no time to repeat a message, so the network only reorders.
Conditions three_hosts(bool signs) {
  Conditions conditions;
  conditions.nodes = 3;
  conditions.gossip_interval = 30 * kSecond;
  conditions.cleanup_interval = 300 * kSecond;
  conditions.max_delay = 20 * kMillisecond;
  conditions.max_skew = 0;
  conditions.lost_percent = conditions.plain_percent = 0;
  conditions.software = Software::v1_2;
  conditions.signs = signs;
  return conditions;
}

/// Lets time pass. Each second, every node has to find the entity of every owner, unless `excused(node, owner)`.
template <class Excused>
::testing::AssertionResult all_are_found(Cluster& cluster, int seconds, const Excused& excused) {
  for (int second = 0; second < seconds; ++second) {
    cluster.run(kSecond);
    for (std::size_t node = 0; node < cluster.size(); ++node) {
      for (std::size_t owner = 0; owner < cluster.size(); ++owner) {
        if (!cluster.finds(node, owner) && !excused(node, owner)) {
          return ::testing::AssertionFailure()
                 << "node " << node << " (software " << static_cast<int>(cluster.software(node))
                 << ") misses the entity of " << owner << " (software " << static_cast<int>(cluster.software(owner))
                 << ") after " << second << " s";
        }
      }
    }
  }
  return ::testing::AssertionSuccess();
}

class HalfSwitched : public ::testing::TestWithParam<std::uint64_t> {};

TEST_P(HalfSwitched, NoLiveEntityIsMissed) {
  for (const std::uint64_t seed : seeds_of(GetParam())) {
    SCOPED_TRACE("PEERCORE_SIM_SEED=" + std::to_string(seed));
    Cluster cluster(three_hosts(seed % 2 == 1), seed);
    const auto is_v1_2 = [&](std::size_t node) { return cluster.software(node) == Software::v1_2; };
    cluster.run(60 * kSecond);
    for (int step = 0; step < 12; ++step) {
      const std::size_t host = cluster.below(3);
      cluster.switch_to(host, static_cast<Software>(cluster.below(3)));
      // The host is empty until its first round.
      ASSERT_TRUE(all_are_found(cluster, 31, [&](auto node, auto /*owner*/) { return node == host; }));
      // Between two v1.2 nodes, the entry of a restarted owner is sent only when the old one has expired.
      ASSERT_TRUE(all_are_found(
          cluster, 150, [&](auto node, auto owner) { return owner == host && is_v1_2(owner) && is_v1_2(node); }));
      ASSERT_TRUE(all_are_found(cluster, 600, [](auto /*node*/, auto /*owner*/) { return false; }));
    }
    EXPECT_THAT(cluster.faults(), IsEmpty());
  }
}

// The ageing copies of two nodes that cannot reach each other must not displace the fresh ones of the node between.
TEST_P(HalfSwitched, ACutLinkHarmsNoThirdNode) {
  for (const std::uint64_t seed : seeds_of(GetParam())) {
    SCOPED_TRACE("PEERCORE_SIM_SEED=" + std::to_string(seed));
    Cluster cluster(three_hosts(seed % 2 == 1), seed);
    for (std::size_t host = 0; host < 3; ++host) {
      cluster.switch_to(host, static_cast<Software>(cluster.below(3)));
    }
    cluster.run(60 * kSecond);
    cluster.cut(0, 2);
    // v1.2 does not pass on the heartbeats of our signed entries.
    const bool relays = seed % 2 == 0 || cluster.software(1) != Software::v1_2;
    EXPECT_TRUE(
        all_are_found(cluster, 900, [&](auto node, auto owner) { return !relays && node != 1 && owner == 2 - node; }));
  }
}

INSTANTIATE_TEST_SUITE_P(Seeds, HalfSwitched, ::testing::Range(std::uint64_t{0}, kBlocks));

// ---- between the rounds

TEST(Announcements, AChangeAndARestartTakeEffectWithinASecond) {
  for (const std::uint64_t seed : seeds_of(0)) {
    SCOPED_TRACE("PEERCORE_SIM_SEED=" + std::to_string(seed));
    Conditions conditions = three_hosts(seed % 2 == 1);
    conditions.nodes = 10;
    conditions.software = Software::defaults;
    conditions.announces = true;
    Cluster cluster(conditions, seed);
    cluster.run(90 * kSecond);
    for (int step = 0; step < 100; ++step) {
      const std::size_t node = cluster.below(conditions.nodes);
      cluster.below(2) == 0 ? cluster.unregister_entity(node) : cluster.register_entity(node);
      cluster.run(kSecond);
      ASSERT_THAT(cluster.not_latest(), IsEmpty());
    }
    for (std::size_t node = 0; node < conditions.nodes; ++node) {
      cluster.register_entity(node);
    }
    cluster.run(kSecond);
    cluster.restart(0);
    cluster.run(kSecond);
    for (std::size_t owner = 0; owner < conditions.nodes; ++owner) {
      EXPECT_TRUE(cluster.finds(0, owner));
    }
    EXPECT_THAT(cluster.faults(), IsEmpty());
  }
}

/// Twenty nodes that reach only the two seeds, over links that keep the order of messages.
Cluster behind_two_seeds(std::uint64_t seed) {
  Conditions conditions = three_hosts(seed % 2 == 1);
  conditions.nodes = 20;
  conditions.bootstrap_nodes = 2;
  conditions.max_delay = 1;
  conditions.software = Software::defaults;
  conditions.announces = true;
  Cluster cluster(conditions, seed);
  for (std::size_t one = conditions.bootstrap_nodes; one < conditions.nodes; ++one) {
    for (std::size_t other = one + 1; other < conditions.nodes; ++other) {
      cluster.cut(one, other);
    }
  }
  return cluster;
}

TEST(Announcements, EitherSeedForwardsAChangeToAllNodesAndOnlyOnce) {
  for (const std::uint64_t seed : seeds_of(0)) {
    SCOPED_TRACE("PEERCORE_SIM_SEED=" + std::to_string(seed));
    Cluster cluster = behind_two_seeds(seed);
    cluster.run(90 * kSecond);
    for (int step = 0; step < 100; ++step) {
      if (step == 50) {
        cluster.isolate(cluster.below(2));
      }
      const std::size_t owner = 2 + cluster.below(cluster.size() - 2);
      const bool registers = cluster.below(2) == 0;
      const std::size_t sent = cluster.sent_entries();
      registers ? cluster.register_entity(owner) : cluster.unregister_entity(owner);
      cluster.run(10);  // microseconds: time for ten hops, but hardly for a round
      ASSERT_LE(cluster.sent_entries() - sent, 3 * cluster.size());
      for (std::size_t node = 2; node < cluster.size(); ++node) {
        ASSERT_EQ(cluster.finds(node, owner), registers);
      }
      cluster.run(kSecond);
    }
    EXPECT_THAT(cluster.faults(), IsEmpty());
  }
}

// ---- many agents with heartbeats

Conditions busy_hosts(std::uint64_t seed, std::size_t entities_per_node) {
  Conditions conditions = three_hosts(seed % 2 == 1);
  conditions.nodes = 5;
  conditions.entities_per_node = entities_per_node;
  conditions.software = Software::defaults;
  return conditions;
}

void expect_all_stay_alive(Cluster& cluster, int rounds) {
  for (int round = 0; round < rounds; ++round) {
    cluster.run(30 * kSecond);
    ASSERT_THAT(cluster.not_latest(), IsEmpty());
  }
  EXPECT_THAT(cluster.faults(), IsEmpty());
}

TEST(HeartbeatLists, KeepAllAliveWithoutAnEntryBeingSent) {
  for (const std::uint64_t seed : seeds_of(0)) {
    SCOPED_TRACE("PEERCORE_SIM_SEED=" + std::to_string(seed));
    Cluster cluster(busy_hosts(seed, 200), seed);
    cluster.run(90 * kSecond);
    const std::size_t entries = cluster.sent_entries();
    expect_all_stay_alive(cluster, 20);
    EXPECT_EQ(cluster.sent_entries(), entries);
    EXPECT_GT(cluster.sent_lists(), 0U);
  }
}

// One node's heartbeats alone overflow the largest sketch.
TEST(HeartbeatLists, WorkBesideNodesThatKnowNoneAndNodesThatTakeNone) {
  for (const std::uint64_t seed : {0U, 1U}) {
    SCOPED_TRACE(seed);
    Conditions conditions = busy_hosts(seed, 1500);
    conditions.listless_percent = 40;
    conditions.checking_percent = 20;
    Cluster cluster(conditions, seed);
    cluster.run(90 * kSecond);
    for (std::size_t entity = 0; entity < 100; ++entity) {
      entity % 2 == 0 ? cluster.unregister_entity(entity) : cluster.register_entity(entity);
    }
    cluster.run(60 * kSecond);
    expect_all_stay_alive(cluster, 6);
    EXPECT_GT(cluster.sent_lists(), 0U);
  }
}

// ---- a cluster that shrinks

class ScaleDown : public ::testing::TestWithParam<std::uint64_t> {};

TEST_P(ScaleDown, SurvivorsNeverMissEachOthersEntities) {
  constexpr std::size_t kStopped = 34;  // the seed nodes are among them
  for (const std::uint64_t seed : seeds_of(GetParam())) {
    SCOPED_TRACE("PEERCORE_SIM_SEED=" + std::to_string(seed));
    Conditions conditions = three_hosts(seed % 2 == 1);
    conditions.nodes = 40;
    conditions.software = Software::defaults;
    Cluster cluster(conditions, seed);
    cluster.run(300 * kSecond);
    for (std::size_t node = 0; node < kStopped; ++node) {
      cluster.isolate(node);
    }
    EXPECT_TRUE(all_are_found(cluster, 900, [](auto node, auto owner) { return node < kStopped || owner < kStopped; }));
    EXPECT_THAT(cluster.faults(), IsEmpty());
  }
}

INSTANTIATE_TEST_SUITE_P(Seeds, ScaleDown, ::testing::Range(std::uint64_t{0}, kBlocks));

// ---- networks in which not every node reaches every other

constexpr std::size_t kSiteNodes = 8;

/// Two sites that cannot reach each other, with the default intervals and no seeds. Nodes 0 and kSiteNodes are their
/// gateways.
Cluster two_sites(std::uint64_t seed, bool can_broadcast = true) {
  Conditions conditions = three_hosts(seed % 2 == 1);
  conditions.nodes = 2 * kSiteNodes;
  conditions.software = Software::defaults;
  conditions.anti_entropy_interval = 60 * kSecond;
  conditions.bootstrap_nodes = 0;
  conditions.can_broadcast = can_broadcast;
  Cluster cluster(conditions, seed);
  for (std::size_t east = 0; east < kSiteNodes; ++east) {
    for (std::size_t west = kSiteNodes; west < 2 * kSiteNodes; ++west) {
      cluster.cut(east, west);
    }
  }
  return cluster;
}

/// Lets time pass, and returns the percentage of misses if every node looks up every entity once a second.
double missed_percent(Cluster& cluster, int seconds) {
  double lookups = 0;
  double missed = 0;
  for (int second = 0; second < seconds; ++second) {
    cluster.run(kSecond);
    for (std::size_t node = 0; node < cluster.size(); ++node) {
      for (std::size_t owner = 0; owner < cluster.size(); ++owner) {
        ++lookups;
        missed += cluster.finds(node, owner) ? 0 : 1;
      }
    }
  }
  return 100 * missed / lookups;
}

/// Lets each site settle by itself, and then opens all links between the sites.
void join_after_a_separate_start(Cluster& cluster) {
  cluster.run(300 * kSecond);
  for (std::size_t east = 0; east < kSiteNodes; ++east) {
    for (std::size_t west = kSiteNodes; west < 2 * kSiteNodes; ++west) {
      cluster.connect(east, west);
    }
  }
}

class TwoSites : public ::testing::TestWithParam<std::uint64_t> {};

TEST_P(TwoSites, SitesThatStartedApartMergeWithinOneAntiEntropyInterval) {
  for (const std::uint64_t seed : seeds_of(GetParam())) {
    SCOPED_TRACE("PEERCORE_SIM_SEED=" + std::to_string(seed));
    Cluster cluster = two_sites(seed);
    join_after_a_separate_start(cluster);
    cluster.run(61 * kSecond);
    EXPECT_TRUE(all_are_found(cluster, 600, [](auto /*node*/, auto /*owner*/) { return false; }));
    EXPECT_THAT(cluster.faults(), IsEmpty());
  }
}

// Most of the peers that a node knows are owners at the other site, which it cannot reach.
TEST_P(TwoSites, OneLinkBetweenGatewaysKeepsAllEntitiesAlive) {
  for (const std::uint64_t seed : seeds_of(GetParam())) {
    SCOPED_TRACE("PEERCORE_SIM_SEED=" + std::to_string(seed));
    Cluster cluster = two_sites(seed);
    cluster.connect(0, kSiteNodes);
    cluster.run(200 * kSecond);
    EXPECT_LT(missed_percent(cluster, 900), 0.5);
    EXPECT_THAT(cluster.faults(), IsEmpty());
  }
}

INSTANTIATE_TEST_SUITE_P(Seeds, TwoSites, ::testing::Range(std::uint64_t{0}, kBlocks));

// These two show that the checks above depend on the broadcast.
TEST(TwoSitesWithoutBroadcasts, StaySplit) {
  Cluster cluster = two_sites(0, false);
  join_after_a_separate_start(cluster);
  EXPECT_GE(missed_percent(cluster, 600), 50.0);
}

TEST(TwoSitesWithoutBroadcasts, MissEntitiesBehindAGateway) {
  Cluster cluster = two_sites(0, false);
  cluster.connect(0, kSiteNodes);
  cluster.run(200 * kSecond);
  EXPECT_GT(missed_percent(cluster, 900), 0.5);
}

}  // namespace
}  // namespace peercore::registry::sim
