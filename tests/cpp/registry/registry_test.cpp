#include "peercore/registry/registry.hpp"

#include <cstdint>
#include <limits>
#include <string>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "registry/small_registry.hpp"

namespace peercore::registry {
namespace {

using namespace testing;
using ::testing::ElementsAre;

Registry::Slot put(Registry& registry, const Values& values) {
  return registry.put(key_of(values.entity_id), values.entry().view());
}

Values with_capabilities(const std::string& id, const std::vector<std::string>& capabilities) {
  Values values = arriving(id);
  values.capabilities = capabilities;
  return values;
}

// ---- order and capabilities

TEST(Registry, PutKeepsThePlaceOfAnIdAndErasedOnesGoToTheEnd) {
  Registry registry(config_of("node-a"));
  for (const char* id : {"x", "y", "z"}) {
    put(registry, arriving(id));
  }
  Values again = arriving("x");
  again.entity_name = "second";
  put(registry, again);
  EXPECT_THAT(ids_in(registry), ElementsAre("x", "y", "z")) << "as a dict";
  EXPECT_EQ(held(registry, "x"), again);
  EXPECT_EQ(values_of(registry.erase(registry.find(key_of("x"))).view()), again);
  EXPECT_FALSE(contains(registry, "x"));
  put(registry, again);
  EXPECT_THAT(ids_in(registry), ElementsAre("y", "z", "x"));
  EXPECT_EQ(registry.size(), 3U);
}

TEST(Registry, CapabilitiesAreFoundInTheOrderOfInsertion) {
  Registry registry(config_of("node-a"));
  put(registry, with_capabilities("x", {"code", "review", "code"}));
  put(registry, with_capabilities("y", {"review"}));
  put(registry, with_capabilities("z", {"code"}));
  EXPECT_THAT(ids_with(registry, "code"), ElementsAre("x", "z"));
  put(registry, with_capabilities("y", {"code"}));
  EXPECT_THAT(ids_with(registry, "code"), ElementsAre("x", "y", "z")) << "by the place of the entry";
  EXPECT_THAT(ids_with(registry, "review"), ElementsAre("x"));
  put(registry, with_capabilities("x", {}));
  EXPECT_EQ(registry.with_capability("review"), nullptr);
  registry.erase(registry.find(key_of("z")));
  EXPECT_THAT(ids_with(registry, "code"), ElementsAre("y"));
}

TEST(Registry, ReplaceTakesViewsOfTheEntryItself) {
  Registry registry(config_of("node-a"));
  const Registry::Slot slot = put(registry, with_capabilities("x", {"code", "review"}));
  crdt::EntryView view = registry.entry(slot).view();
  view.entity_name = view.endpoint;
  registry.replace(slot, view);
  EXPECT_EQ(held(registry, "x").entity_name, "http://localhost:8001");
  EXPECT_THAT(ids_with(registry, "review"), ElementsAre("x"));
}

TEST(Registry, AnIdKeepsItsKeyWhateverItsEntryIsCalled) {
  Registry registry(config_of("node-a"));
  const Registry::Slot slot = put(registry, arriving("x"));
  registry.replace(slot, arriving("renamed").entry().view());
  EXPECT_EQ(registry.find(key_of("x")), slot);
  EXPECT_EQ(registry.find(key_of("renamed")), Registry::kNone);
  EXPECT_EQ(registry.key(slot).text, "x");
}

TEST(Registry, IdsAreBytes) {
  Registry registry(config_of("node-a"));
  const std::string zero("a\0b", 3);
  put(registry, arriving(zero));
  put(registry, arriving(""));
  EXPECT_TRUE(contains(registry, zero));
  EXPECT_TRUE(contains(registry, ""));
  EXPECT_FALSE(contains(registry, "a"));
}

// ---- what is visible

TEST(Registry, AnEntryExpiresWhenItsHeartbeatIsOlderThanTheTimeout) {
  Registry registry(config_of("node-a"));
  const Registry::Slot slot = put(registry, arriving("x"));
  EXPECT_FALSE(registry.is_expired(slot, kNow + 120 * kSecond)) << "v1.2: age > timeout";
  EXPECT_TRUE(registry.is_expired(slot, kNow + 120 * kSecond + 1));
  EXPECT_FALSE(registry.is_visible(slot, kNow + 120 * kSecond + 1));
  EXPECT_FALSE(registry.is_shared(slot, kNow + 120 * kSecond + 1));
  EXPECT_TRUE(registry.is_visible(slot, kNow));
  EXPECT_TRUE(registry.is_shared(slot, kNow));
  registry.set_last_heartbeat(slot, {kNow + kMinute, 0});
  EXPECT_FALSE(registry.is_expired(slot, kNow + 130 * kSecond));
}

TEST(Registry, TimesAtTheEndsDoNotOverflow) {
  Registry registry(config_of("node-a"));
  const Registry::Slot slot = put(registry, arriving("x"));
  constexpr std::int64_t kLeast = std::numeric_limits<std::int64_t>::min();
  for (const std::int64_t us : {kLeast, kMost, std::int64_t{0}}) {
    registry.set_last_heartbeat(slot, {us, 0});
    EXPECT_EQ(registry.is_expired(slot, kNow), us != kMost) << us;
    EXPECT_EQ(registry.is_expired(slot, kMost), us != kMost) << us;
    EXPECT_FALSE(registry.is_expired(slot, kLeast)) << us;
  }
  Values tombstone = arriving("t");
  tombstone.status = Status::tombstone;
  tombstone.hlc = {kMost, kMost};
  EXPECT_FALSE(registry.is_over(put(registry, tombstone), kNow));
  tombstone.hlc = {kLeast, kLeast};
  EXPECT_TRUE(registry.is_over(put(registry, tombstone), kNow));
}

// A tombstone is in no answer to a query, but in what is sent.
TEST(Registry, TombstonesAreHiddenAndShared) {
  Registry registry(config_of("node-a"));
  Values tombstone = with_capabilities("x", {"code"});
  tombstone.status = Status::tombstone;
  const Registry::Slot slot = put(registry, tombstone);
  EXPECT_FALSE(registry.is_visible(slot, kNow));
  EXPECT_TRUE(registry.is_shared(slot, kNow));
  EXPECT_FALSE(registry.is_expired(slot, kNow + 500 * kSecond)) << "a tombstone never expires";
  EXPECT_EQ(registry.with_capability("code"), nullptr);
  put(registry, with_capabilities("x", {"code"}));
  EXPECT_THAT(ids_with(registry, "code"), ElementsAre("x"));
  put(registry, tombstone);
  EXPECT_EQ(registry.with_capability("code"), nullptr);
}

TEST(Registry, ShowsTombstonesWhereThatIsAskedFor) {
  Config config = config_of("node-a");
  config.show_tombstones = true;
  Registry registry(config);
  Values tombstone = with_capabilities("x", {"code"});
  tombstone.status = Status::tombstone;
  const Registry::Slot slot = put(registry, tombstone);
  EXPECT_TRUE(registry.is_visible(slot, kNow));
  EXPECT_THAT(ids_with(registry, "code"), ElementsAre("x"));
  EXPECT_EQ(registry.stats(kNow).total, 1U);
  registry.erase(slot);
  EXPECT_EQ(registry.with_capability("code"), nullptr);
}

TEST(Registry, StatsCountOwnExpiredAndTombstones) {
  Registry registry(config_of("node-a"));
  put(registry, arriving("own", "node-a"));
  put(registry, arriving("other", "node-b"));
  put(registry, arriving("old", "node-a", kNow - 3 * kMinute));
  Values tombstone = arriving("gone", "node-a");
  tombstone.status = Status::tombstone;
  put(registry, tombstone);
  const Registry::Stats stats = registry.stats(kNow);
  EXPECT_EQ(stats.total, 3U);
  EXPECT_EQ(stats.local, 2U);
  EXPECT_EQ(stats.expired, 1U);
  EXPECT_EQ(stats.tombstones, 1U);
  registry.replace(registry.find(key_of("own")), arriving("own", "node-c").entry().view());
  EXPECT_EQ(registry.stats(kNow).local, 1U);
}

// ---- revisions

TEST(Registry, SettingWhatIsThereIsNoChange) {
  Registry registry(config_of("node-a"));
  const Registry::Slot slot = put(registry, arriving("x"));
  const std::uint64_t revision = registry.revision();
  registry.set_version(slot, 1);
  registry.set_last_heartbeat(slot, {kNow, 0});
  EXPECT_EQ(registry.revision(), revision);
  registry.set_last_heartbeat(slot, {kNow, 3600});
  EXPECT_EQ(registry.revision(), revision + 1) << "the same moment, written otherwise";
}

TEST(Registry, FingerprintFollowsTheState) {
  Registry registry(config_of("node-a"));
  const Registry::Slot slot = put(registry, arriving("x"));
  const std::uint64_t first = registry.fingerprint(slot);
  EXPECT_NE(first, 0U);
  EXPECT_EQ(first, crdt::fingerprint(registry.entry(slot).view()));
  registry.set_version(slot, 9);
  EXPECT_NE(registry.fingerprint(slot), first);
  registry.set_version(slot, 1);
  EXPECT_EQ(registry.fingerprint(slot), first);
}

TEST(Registry, MemoryIsGivenBackWithTheEntries) {
  Registry registry(config_of("node-a"));
  for (std::size_t n = 0; n < 2000; ++n) {
    put(registry, with_capabilities(test::numbered("agent-", n), {"a", "b", test::numbered("c", n)}));
  }
  const std::size_t full = registry.memory_bytes();
  EXPECT_GT(full, 2000U * 200);
  EXPECT_LT(full, 2000U * 700) << "bytes an entry";
  while (registry.size() > 0) {
    registry.erase(registry.find(key_of(ids_in(registry).back())));
  }
  EXPECT_LT(registry.memory_bytes(), full * 3 / 4) << "what stays is the table's chunks";
}

}  // namespace
}  // namespace peercore::registry
