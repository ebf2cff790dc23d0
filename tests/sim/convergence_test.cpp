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
    const Conditions conditions;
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

}  // namespace
}  // namespace peercore::registry::sim
