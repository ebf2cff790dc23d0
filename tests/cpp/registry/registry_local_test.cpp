#include <cstdint>
#include <string>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "peercore/registry/registry.hpp"
#include "registry/small_registry.hpp"

// What a node does to its own entries, and what becomes of them after a restart.
namespace peercore::registry {
namespace {

using namespace testing;
using Change = Registry::Change;

TEST(RegistryLocal, RegistrationIsStampedAndEverythingElseIgnored) {
  Registry registry(config_of("node-a"));
  Values values = arriving("x", "node-z");
  values.version = 99;
  values.status = Status::tombstone;
  values.clock = {{"node-z", 5}};
  values.hlc = {kMost, 1};
  values.signature = "s";
  values.public_key = "k";
  EXPECT_EQ(registry.register_local(key_of("x"), values.entry().view(), kNow).change, Change::added);
  values.node_id = "node-a";
  values.version = 1;
  values.status = Status::active;
  values.clock = {{"node-a", 1}};
  values.hlc = {kNowMs, 0};
  EXPECT_EQ(held(registry, "x"), values);
  register_local(registry, "y");
  EXPECT_EQ(held(registry, "y").version, 2) << "the counter is the node's, not the entry's";
  EXPECT_EQ(held(registry, "y").clock, (Counts{{"node-a", 2}}));
  EXPECT_EQ(held(registry, "y").hlc, (Hlc{kNowMs, 1}));
}

TEST(RegistryLocal, ARegistrationBeyondTheLimitsIsRefusedAndNotHeldAgainstOthers) {
  Registry registry(config_of("node-a"));
  EXPECT_EQ(register_local(registry, "").refusal, Refusal::empty_id);
  EXPECT_EQ(registry.refused(Refusal::empty_id), 0U);
  EXPECT_EQ(registry.local_version(), 0);
  EXPECT_EQ(register_local(registry, std::string(5000, 'x')).refusal, Refusal::text_too_long);
  EXPECT_EQ(registry.size(), 0U);
}

// A node that restarts without its memory is believed again at once, and its counters go on.
TEST(RegistryLocal, ARestartedNodeWins) {
  Registry peer(config_of("node-b"));
  {
    Registry first_life(config_of("node-a"));
    for (int n = 0; n < 5; ++n) {
      register_local(first_life, "x", kNow + n);
    }
    gossip(first_life, peer);
  }
  Registry second_life(config_of("node-a"));
  register_local(second_life, "x", kNow + kSecond);
  gossip(second_life, peer, kNow + kSecond);
  EXPECT_EQ(held(peer, "x"), held(second_life, "x")) << "although version and clock began anew";

  Registry third_life(config_of("node-a"));
  gossip(peer, third_life, kNow + 2 * kSecond);
  EXPECT_EQ(third_life.local_version(), 1);
  Values loser = arriving("x", "node-a", kNow - kSecond);
  loser.version = 40;
  loser.clock = {{"node-a", 50}};
  EXPECT_EQ(merge(third_life, loser).change, Change::none);
  register_local(third_life, "y", kNow + 2 * kSecond);
  EXPECT_EQ(held(third_life, "y").version, 41) << "also from a copy that loses";
  EXPECT_EQ(held(third_life, "y").clock, (Counts{{"node-a", 51}}));
}

// A clock that had merged faster ones before the restart leaves copies with larger stamps than the new state has.
TEST(RegistryLocal, ACopyOfAFormerLifeDoesNotDisplaceWhatIsRegisteredInThisOne) {
  for (const bool removed : {false, true}) {
    Registry registry(config_of("node-a"));
    Registry peer(config_of("node-b"));
    Values copy = arriving("x", "node-a", kNow - kMinute);
    copy.endpoint = "http://former";
    copy.last_heartbeat.us = kNow;
    copy.hlc = {kNowMs + 50'000, 4};
    copy.version = 30;
    merge(peer, copy);
    register_local(registry, "x");
    if (removed) {
      registry.unregister_local(key_of("x"), kNow);
    }
    Values expected = held(registry, "x");
    const Registry::Merged merged = merge(registry, copy);
    EXPECT_EQ(merged.change, Change::changed);
    EXPECT_FALSE(merged.replaced);
    expected.hlc = {kNowMs + 50'000, 5};
    expected.version = 31;
    expected.clock["node-a"] += 1;
    EXPECT_EQ(held(registry, "x"), expected) << "the same content, stamped after the copy";
    gossip(registry, peer);
    EXPECT_EQ(held(peer, "x"), expected);
    EXPECT_EQ(merge(registry, copy).change, Change::none);
  }
}

// The clock was ahead before the restart, and was set right since.
TEST(RegistryLocal, NorDoesOneWhoseClockWasAhead) {
  Registry registry(config_of("node-a"));
  Registry peer(config_of("node-b"));
  Values copy = arriving("x", "node-a", kNow + kMinute);
  copy.endpoint = "http://former";
  merge(peer, copy);
  register_local(registry, "x", kNow + kSecond);
  const std::string endpoint = held(registry, "x").endpoint;
  const Registry::Merged merged = merge(registry, copy, kNow + kMinute);
  EXPECT_EQ(merged.change, Change::changed);
  EXPECT_FALSE(merged.replaced);
  gossip(registry, peer, kNow + kMinute);
  EXPECT_EQ(held(peer, "x"), held(registry, "x"));
  EXPECT_EQ(held(peer, "x").endpoint, endpoint);
}

// While one takes the place of the other: the newer is believed.
TEST(RegistryLocal, TwoProcessesOfOneNodeAgree) {
  for (const std::int64_t later : {kSecond, 2 * kMinute}) {
    Registry first(config_of("node-a"));
    Registry second(config_of("node-a"));
    register_local(first, "x", kNow);
    register_local(second, "x", kNow + later);
    for (int exchange = 0; exchange < 3; ++exchange) {
      gossip(second, first, kNow + later);
      gossip(first, second, kNow + later);
    }
    EXPECT_EQ(held(first, "x"), held(second, "x"));
    EXPECT_EQ(held(first, "x").registered_at.us, kNow + later);
  }
}

// Its stamps would be refused everywhere until the time is reached that its clock once said.
TEST(RegistryLocal, ANodeWhoseClockIsSetBackIsBelievedAtOnce) {
  Registry registry(config_of("node-a"));
  Registry peer(config_of("node-b"));
  const std::int64_t ahead = kNow + 60 * kMinute;
  for (const char* id : {"beats", "waits", "deleted"}) {
    register_local(registry, id, ahead);
  }
  registry.unregister_local(key_of("deleted"), ahead);
  ASSERT_TRUE(registry.heartbeat(key_of("beats"), kNow));
  register_local(registry, "new", kNow);
  gossip(registry, peer, kNow);
  EXPECT_EQ(peer.refused(Refusal::stamp_ahead), 0U);
  EXPECT_EQ(peer.refused(Refusal::heartbeat_ahead), 0U);
  for (const char* id : {"beats", "waits", "deleted", "new"}) {
    ASSERT_TRUE(contains(peer, id)) << id;
    EXPECT_EQ(held(peer, id), held(registry, id)) << id;
    EXPECT_EQ(held(peer, id).hlc.ms, kNowMs) << id;
  }
}

// Such as that of a virtual machine that was resumed, before it is set right.
TEST(RegistryLocal, WhatIsRegisteredWhileTheClockIsFarBehindOutlivesTheFormerRegistration) {
  const std::int64_t behind = kNow - 60 * kMinute;
  for (const bool defended_before : {false, true}) {
    Registry registry(config_of("node-a"));
    Registry peer(config_of("node-b"));
    register_local(registry, "x");
    if (defended_before) {
      Values former = arriving("x", "node-a", kNow - kSecond);
      former.hlc.ms = kNowMs + 1;
      ASSERT_FALSE(merge(registry, former).replaced);
    }
    gossip(registry, peer);
    register_local(registry, "x", behind);
    gossip(peer, registry, behind);
    ASSERT_TRUE(registry.heartbeat(key_of("x"), kNow + kSecond));
    gossip(peer, registry, kNow + kSecond);
    gossip(registry, peer, kNow + kSecond);
    EXPECT_EQ(held(registry, "x").registered_at.us, behind);
    EXPECT_EQ(held(peer, "x"), held(registry, "x"));
  }
}

// What is no earlier registration of this node follows the winner rule alone.
TEST(RegistryLocal, OnlyWhatWasMadeHereIsDefendedAndOnlyAgainstTheOwnPast) {
  Registry registry(config_of("node-a"));
  Values later = arriving("x", "node-a");
  later.hlc.ms += 1000;
  later.registered_at.us += kMinute + 1;
  register_local(registry, "x");
  EXPECT_TRUE(merge(registry, later).replaced) << "not registered earlier";
  later.registered_at.us = kNow - kSecond;
  later.hlc.ms += 1000;
  EXPECT_TRUE(merge(registry, later).replaced) << "what is there arrived";
  register_local(registry, "x", kNow + 3 * kSecond);
  later.node_id = "node-b";
  later.hlc.ms += 9000;
  EXPECT_TRUE(merge(registry, later).replaced) << "another node's";

  Config config = config_of("node-a");
  config.restart_safe = false;
  Registry trusting(config);
  register_local(trusting, "x", kNow);
  Values copy = arriving("x", "node-a", kNow - kMinute);
  copy.hlc.ms += 70'000;
  EXPECT_TRUE(merge(trusting, copy).replaced);
}

TEST(RegistryLocal, CountersBeginAnewWhereRestartSafetyIsOff) {
  Config config = config_of("node-a");
  config.restart_safe = false;
  Registry registry(config);
  Values copy = arriving("x", "node-a");
  copy.version = 40;
  copy.clock = {{"node-a", 50}};
  merge(registry, copy);
  register_local(registry, "y");
  EXPECT_EQ(held(registry, "y").version, 1);
  EXPECT_EQ(held(registry, "y").clock, (Counts{{"node-a", 1}}));
  register_local(registry, "x");
  EXPECT_EQ(held(registry, "x").version, 2);
  EXPECT_EQ(held(registry, "x").clock, (Counts{{"node-a", 50}})) << "an entity's clock never goes back";
}

TEST(RegistryLocal, CountersOfAHostileCopyStopAtTheEnd) {
  Registry registry(config_of("node-a"));
  Values copy = arriving("x", "node-a");
  copy.version = kMost;
  copy.clock = {{"node-a", kMost}};
  merge(registry, copy);
  EXPECT_EQ(register_local(registry, "x").change, Change::changed);
  EXPECT_EQ(held(registry, "x").version, kMost);
  EXPECT_EQ(held(registry, "x").clock, (Counts{{"node-a", kMost}}));
  EXPECT_TRUE(registry.heartbeat(key_of("x"), kNow + 1));
  EXPECT_EQ(held(registry, "x").version, kMost);
}

// V1.2 peers compare versions, so a new state has a larger one than any of the old.
TEST(RegistryLocal, ARegistrationHasALargerVersionThanItsHeartbeats) {
  Registry registry(config_of("node-a"));
  register_local(registry, "x");
  for (int n = 0; n < 5; ++n) {
    registry.heartbeat(key_of("x"), kNow + n);
  }
  EXPECT_EQ(held(registry, "x").version, 6);
  register_local(registry, "x", kNow + kSecond);
  EXPECT_EQ(held(registry, "x").version, 7);
  for (int n = 0; n < 5; ++n) {
    registry.heartbeat(key_of("x"), kNow + n);
  }
  registry.unregister_local(key_of("x"), kNow + kSecond);
  EXPECT_EQ(held(registry, "x").version, 13);
}

TEST(RegistryLocal, AClockWithoutAPlaceForThisNodeStartsAnew) {
  Config config = config_of("node-a");
  config.limits.max_clock_nodes = 2;
  Registry registry(config);
  Values full = arriving("x");
  full.clock = {{"node-b", 1}, {"node-c", 1}};
  merge(registry, full);
  register_local(registry, "x");
  EXPECT_EQ(held(registry, "x").clock, (Counts{{"node-a", 1}})) << "others would refuse one with three";
  EXPECT_EQ(check(registry.entry(registry.find(key_of("x"))).view(), config.limits), Refusal::none);
}

// Only this node's entries, which live.
TEST(RegistryLocal, OnlyOwnLivingEntriesHaveHeartbeats) {
  Registry registry(config_of("node-a"));
  merge(registry, arriving("foreign"));
  register_local(registry, "own");
  const Values foreign = held(registry, "foreign");
  EXPECT_FALSE(registry.heartbeat(key_of("foreign"), kNow + kSecond));
  EXPECT_FALSE(registry.heartbeat(key_of("unknown"), kNow + kSecond));
  EXPECT_EQ(held(registry, "foreign"), foreign);
  EXPECT_TRUE(registry.heartbeat(key_of("own"), kNow + kSecond));
  EXPECT_TRUE(registry.unregister_local(key_of("own"), kNow + kSecond));
  EXPECT_FALSE(registry.heartbeat(key_of("own"), kNow + kSecond));
}

// The version of a signed entry is signed.
TEST(RegistryLocal, AHeartbeatLeavesWhatIsSigned) {
  Registry registry(config_of("node-a"));
  Values values;
  values.entity_id = "x";
  values.signature = "signature";
  values.public_key = "key";
  registry.register_local(key_of("x"), values.entry().view(), kNow);
  Values expected = held(registry, "x");
  ASSERT_TRUE(registry.heartbeat(key_of("x"), kNow + kSecond));
  expected.last_heartbeat.us = kNow + kSecond;
  EXPECT_EQ(held(registry, "x"), expected);
  ASSERT_TRUE(registry.unregister_local(key_of("x"), kNow + 2 * kSecond));
  EXPECT_EQ(held(registry, "x").version, expected.version);
  EXPECT_EQ(held(registry, "x").signature, "signature");
}

TEST(RegistryLocal, AHeartbeatDoesNotGoBackUnlessOthersWouldRefuseIt) {
  Registry registry(config_of("node-a"));
  register_local(registry, "x");
  const auto beat_at = [&](std::int64_t now) {
    registry.heartbeat(key_of("x"), now);
    return held(registry, "x").last_heartbeat.us;
  };
  EXPECT_EQ(beat_at(kNow - kSecond), kNow) << "the wall clock was stepped back";
  registry.set_last_heartbeat(registry.find(key_of("x")), {kNow + kMinute, 0});
  EXPECT_EQ(beat_at(kNow), kNow + kMinute);
  EXPECT_EQ(beat_at(kNow - 1), kNow - 1);
}

// A removal reaches the others and is not undone by copies of before.
TEST(RegistryLocal, ATombstoneReplacesAnOwnEntryAndStays) {
  Registry here(config_of("node-a"));
  Registry there(config_of("node-b"));
  register_local(here, "x");
  gossip(here, there);
  const Values before = held(here, "x");
  ASSERT_TRUE(here.unregister_local(key_of("x"), kNow));
  EXPECT_FALSE(here.unregister_local(key_of("x"), kNow)) << "it is one already";
  EXPECT_EQ(held(here, "x").status, Status::tombstone);
  EXPECT_EQ(here.with_capability("code"), nullptr);
  EXPECT_EQ(here.stats(kNow).total, 0U);
  gossip(here, there);
  EXPECT_EQ(held(there, "x"), held(here, "x"));
  merge(there, before);
  merge(here, before);
  EXPECT_EQ(held(here, "x").status, Status::tombstone);
  EXPECT_EQ(held(there, "x").status, Status::tombstone);
  EXPECT_FALSE(there.unregister_local(key_of("x"), kNow)) << "another node's";
  EXPECT_FALSE(there.unregister_local(key_of("unknown"), kNow));
  register_local(here, "x", kNow + kSecond);
  gossip(here, there, kNow + kSecond);
  EXPECT_EQ(held(there, "x").status, Status::active) << "its owner may come back";
  EXPECT_THAT(ids_with(there, "code"), ::testing::ElementsAre("x"));
}

TEST(RegistryLocal, ARemovalLosesEverywhereToAReplacementThatItHasNotHeardOf) {
  Registry old(config_of("node-a"));
  Registry fresh(config_of("node-b"));
  Registry caller(config_of("node-c"));
  register_local(old, "x", kNow - 60 * kMinute);
  register_local(fresh, "x", kNow - kMinute);
  gossip(fresh, caller);
  ASSERT_TRUE(old.unregister_local(key_of("x"), kNow));
  const Registry::Slot slot = old.find(key_of("x"));
  EXPECT_FALSE(old.is_over(slot, kNow + old.config().tombstone_ttl_us)) << "its time counts from the removal";
  EXPECT_TRUE(old.is_over(slot, kNow + old.config().tombstone_ttl_us + kSecond));
  gossip(old, caller);
  gossip(caller, old);
  EXPECT_EQ(held(caller, "x"), held(fresh, "x"));
  EXPECT_EQ(held(old, "x"), held(fresh, "x"));
}

TEST(RegistryLocal, ALivingAgentOutlivesTheLaterTombstoneOfTheOneThatItReplaced) {
  Values tombstone = arriving("x", "node-b");
  tombstone.status = Status::tombstone;
  tombstone.registered_at.us = kNow - kMinute;
  tombstone.hlc.ms = kNowMs + 1000;
  Registry registry(config_of("node-a"));
  register_local(registry, "x");
  EXPECT_FALSE(merge(registry, tombstone).replaced);
  EXPECT_EQ(held(registry, "x").status, Status::active);
  EXPECT_GT(held(registry, "x").hlc, tombstone.hlc);

  tombstone.registered_at.us = kNow + kSecond;
  tombstone.clock = {{"node-a", 9}, {"node-b", 2}};
  tombstone.hlc.ms += 1000;
  EXPECT_TRUE(merge(registry, tombstone).replaced) << "that node had taken the agent over";
}

TEST(RegistryLocal, ARegistrationAfterARestartComesToWinAtV12NodesToo) {
  Values former = arriving("x", "node-a", kNow - kMinute);
  former.clock = {{"node-a", 5}};
  former.version = 9;
  Registry registry(config_of("node-a"));
  register_local(registry, "x");
  merge(registry, former);
  EXPECT_EQ(crdt::v1_2_winner(former.entry().view(), held(registry, "x").entry().view()), crdt::Winner::theirs);
  EXPECT_GT(held(registry, "x").version, former.version);
  EXPECT_EQ(merge(registry, former).change, Change::none);
}

}  // namespace
}  // namespace peercore::registry
