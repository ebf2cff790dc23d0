#include <algorithm>
#include <cstdint>
#include <functional>
#include <limits>
#include <string>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "peercore/registry/registry.hpp"
#include "registry/small_registry.hpp"

namespace peercore::registry {
namespace {

using namespace testing;
using ::testing::ElementsAre;

constexpr std::int64_t kExpired = kNow + 121 * kSecond;

void expect_true_sketches(Registry& registry, std::int64_t now) {
  for (std::size_t level = 0; level < Sketch::kLevels; ++level) {
    EXPECT_EQ(registry.sketch(level, now), sketch_from_scratch(registry, level, now)) << "level " << level;
  }
}

// ---- cleaning up

TEST(RegistryUpkeep, CleanupRemovesWhatHasExpiredInTheOrderOfItsTime) {
  Registry registry(config_of("node-a"));
  merge(registry, arriving("later", "node-b", kNow - kSecond));
  merge(registry, arriving("sooner", "node-b", kNow - 2 * kSecond));
  merge(registry, arriving("alive", "node-b", kNow + kSecond));
  EXPECT_EQ(registry.cleanup_expired(kNow).expired, 0U);
  std::vector<std::string> removed;
  const Registry::Cleaned cleaned = registry.cleanup_expired(
      kNow + 120 * kSecond, [&](Registry::Slot slot) { removed.emplace_back(registry.entry(slot).view().entity_id); });
  EXPECT_EQ(cleaned.expired, 2U);
  EXPECT_EQ(cleaned.tombstones, 0U);
  EXPECT_THAT(removed, ElementsAre("sooner", "later"));
  EXPECT_THAT(ids_in(registry), ElementsAre("alive"));
  EXPECT_THAT(ids_with(registry, "code"), ElementsAre("alive"));
}

TEST(RegistryUpkeep, AHeartbeatThatMovedBackIsSeen) {
  Registry registry(config_of("node-a"));
  const Registry::Slot slot = register_local(registry, "x").slot;
  EXPECT_EQ(registry.cleanup_expired(kNow).expired, 0U);
  registry.set_last_heartbeat(slot, {kNow - 10 * kMinute, 0});
  EXPECT_EQ(registry.cleanup_expired(kNow).expired, 1U);
  EXPECT_FALSE(contains(registry, "x"));
}

TEST(RegistryUpkeep, AHeartbeatThatMovedForwardIsSeen) {
  Registry registry(config_of("node-a"));
  const Registry::Slot slot = register_local(registry, "x").slot;
  registry.set_last_heartbeat(slot, {kNow + kMinute, 0});
  EXPECT_EQ(registry.cleanup_expired(kExpired).expired, 0U);
  EXPECT_EQ(registry.cleanup_expired(kExpired + kMinute).expired, 1U);
}

// An own entry that has no heartbeats any more is removable.
TEST(RegistryUpkeep, OwnExpiredEntriesAreRemovedUnlessTheyAreKept) {
  for (const bool keep : {false, true}) {
    Config config = config_of("node-a");
    config.keep_own_expired = keep;
    Registry registry(config);
    register_local(registry, "own");
    merge(registry, arriving("other"));
    for (int round = 0; round < 2; ++round) {
      EXPECT_EQ(registry.cleanup_expired(kExpired).expired, round == 0 ? (keep ? 1U : 2U) : 0U);
    }
    EXPECT_EQ(contains(registry, "own"), keep);
    EXPECT_EQ(registry.heartbeat(key_of("own"), kExpired), keep);
    EXPECT_EQ(registry.cleanup_expired(kExpired).expired, 0U);
  }
}

// Tombstones are purged, and not before their time.
TEST(RegistryUpkeep, TombstonesAreKeptForTheirTimeAndThenPurged) {
  Registry registry(config_of("node-a"));
  register_local(registry, "x");
  const Values before = held(registry, "x");
  registry.unregister_local(key_of("x"), kNow);
  const std::int64_t last = kNow + 600 * kSecond;
  EXPECT_EQ(registry.cleanup_expired(last).tombstones, 0U);
  merge(registry, before, last);
  EXPECT_EQ(held(registry, "x").status, Status::tombstone) << "no copy comes back within the time";
  EXPECT_TRUE(registry.is_shared(registry.find(key_of("x")), last));
  EXPECT_FALSE(registry.is_shared(registry.find(key_of("x")), last + kSecond)) << "nobody gets it back from here";
  const Registry::Cleaned cleaned = registry.cleanup_expired(last + kSecond);
  EXPECT_EQ(cleaned.tombstones, 1U);
  EXPECT_EQ(cleaned.expired, 0U);
  EXPECT_EQ(registry.size(), 0U);
}

TEST(RegistryUpkeep, ATombstoneThatComesAliveAgainExpiresAsAnEntry) {
  Registry registry(config_of("node-a"));
  register_local(registry, "x");
  registry.unregister_local(key_of("x"), kNow);
  register_local(registry, "x", kNow + kSecond);
  EXPECT_EQ(registry.cleanup_expired(kExpired).expired, 0U);
  EXPECT_EQ(registry.cleanup_expired(kExpired + kSecond).expired, 1U);
}

TEST(RegistryUpkeep, AWallClockThatStepsBackBringsEntriesBack) {
  Registry registry(config_of("node-a"));
  merge(registry, arriving("x"));
  merge(registry, arriving("old", "node-b", kNow - 10 * kMinute));
  expect_true_sketches(registry, kExpired);
  expect_true_sketches(registry, kNow);
  EXPECT_EQ(registry.cleanup_expired(kNow).expired, 1U) << "only the one that is old at this time";
  EXPECT_EQ(registry.cleanup_expired(kExpired).expired, 1U);
}

// ---- the price

TEST(RegistryUpkeep, HeartbeatsThatMoveBackDoNotGrowTheHeap) {
  Registry registry(config_of("node-a"));
  Values values = arriving("x");
  merge(registry, values);
  const std::size_t before = registry.memory_bytes();
  for (int n = 0; n < 100'000; ++n) {
    values.hlc.counter += 1;
    values.last_heartbeat.us -= 1;
    ASSERT_EQ(merge(registry, values).change, Registry::Change::changed);
  }
  EXPECT_LT(registry.memory_bytes(), before + 4096);
  EXPECT_EQ(registry.cleanup_expired(kExpired - 100'000).expired, 1U);
}

TEST(RegistryUpkeep, ChangesNobodyAsksAboutDoNotCollect) {
  Registry registry(config_of("node-a"));
  static_cast<void>(registry.sketch(0, kNow));
  const std::size_t before = registry.memory_bytes();
  Values values = arriving("x");
  for (int n = 0; n < 100'000; ++n) {
    merge(registry, values);
    registry.erase(registry.find(key_of("x")));
  }
  EXPECT_LT(registry.memory_bytes(), before + 20'000);
  merge(registry, values);
  expect_true_sketches(registry, kNow);
}

// ---- the sketch

TEST(RegistryUpkeep, TheSketchFollowsEveryChange) {
  Registry registry(config_of("node-a"));
  expect_true_sketches(registry, kNow);
  for (std::size_t n = 0; n < 50; ++n) {
    merge(registry, arriving(test::numbered("agent-", n), "node-b", kNow - static_cast<std::int64_t>(n) * kSecond));
  }
  expect_true_sketches(registry, kNow);
  register_local(registry, "own");
  registry.heartbeat(key_of("own"), kNow + 1);
  registry.set_version(registry.find(key_of("agent-3")), 12);
  registry.erase(registry.find(key_of("agent-4")));
  merge(registry, arriving("agent-4"));
  expect_true_sketches(registry, kNow);
  registry.unregister_local(key_of("own"), kNow);
  expect_true_sketches(registry, kNow);
  expect_true_sketches(registry, kNow + 100 * kSecond);
  registry.cleanup_expired(kNow + 100 * kSecond);
  expect_true_sketches(registry, kNow + 100 * kSecond);
  expect_true_sketches(registry, kNow + 700 * kSecond);
  registry.cleanup_expired(kNow + 700 * kSecond);
  EXPECT_EQ(registry.sketch(0, kNow + 700 * kSecond), Sketch(0));
}

TEST(RegistryUpkeep, TwoRegistriesOfOneStateHaveOneSketch) {
  Registry here(config_of("node-a"));
  Registry there(config_of("node-b"));
  for (std::size_t n = 0; n < 30; ++n) {
    register_local(here, test::numbered("a-", n));
    register_local(there, test::numbered("b-", n));
  }
  EXPECT_NE(here.sketch(1, kNow), there.sketch(1, kNow));
  gossip(here, there);
  gossip(there, here);
  EXPECT_EQ(here.sketch(1, kNow), there.sketch(1, kNow));
}

}  // namespace
}  // namespace peercore::registry
