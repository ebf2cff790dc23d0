#include <algorithm>
#include <cstdint>
#include <string>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "peercore/registry/registry.hpp"
#include "registry/small_registry.hpp"

namespace peercore::registry {
namespace {

using namespace testing;
using Change = Registry::Change;

Config v1_2_config(const std::string& node) {
  Config config = config_of(node);
  config.merge_policy = MergePolicy::v1_2;
  config.max_drift_us = std::nullopt;
  config.restart_safe = false;
  config.keep_own_expired = true;
  config.show_tombstones = true;
  return config;
}

Counts clock_of(const Registry& registry) {
  return crdt::testing::counts_of(crdt::ClockView(registry.vector_clock(), 0));
}

// ---- what arrives

TEST(RegistryMerge, UnknownEntriesAreStoredAsTheyAre) {
  Registry registry(config_of("node-a"));
  Values values = arriving("x");
  values.signature = "";
  values.registered_at.offset_s = 3600;
  const Registry::Merged merged = merge(registry, values);
  EXPECT_EQ(merged.change, Change::added);
  EXPECT_EQ(merged.slot, registry.find(key_of("x")));
  EXPECT_EQ(held(registry, "x"), values);
}

TEST(RegistryMerge, TheLargerStampWinsWholeAndKeepsThePlace) {
  Registry registry(config_of("node-a"));
  merge(registry, arriving("x"));
  merge(registry, arriving("y"));
  Values newer = arriving("x", "node-c");
  newer.hlc.counter = 1;
  newer.capabilities = {"other"};
  newer.last_heartbeat.us -= 5;
  newer.version = 0;
  const Registry::Merged merged = merge(registry, newer);
  EXPECT_EQ(merged.change, Change::changed);
  EXPECT_TRUE(merged.replaced);
  EXPECT_EQ(held(registry, "x"), newer);
  EXPECT_THAT(ids_in(registry), ::testing::ElementsAre("x", "y"));
  EXPECT_THAT(ids_with(registry, "other"), ::testing::ElementsAre("x"));
  const std::uint64_t revision = registry.revision();
  EXPECT_EQ(merge(registry, arriving("x")).change, Change::none) << "the older one loses";
  EXPECT_EQ(merge(registry, newer).change, Change::none) << "idempotent";
  EXPECT_EQ(registry.revision(), revision);
}

// A heartbeat is not undone by an older copy that arrives later.
TEST(RegistryMerge, HeartbeatAndVersionTakeTheMaximum) {
  Registry registry(config_of("node-a"));
  Values beaten = arriving("x");
  beaten.last_heartbeat.us += kSecond;
  beaten.version = 2;
  merge(registry, beaten);
  EXPECT_EQ(merge(registry, arriving("x")).change, Change::none);
  EXPECT_EQ(held(registry, "x"), beaten);
  Values later = arriving("x");
  later.last_heartbeat.us += 2 * kSecond;
  later.signature = "signed";
  const Registry::Merged merged = merge(registry, later);
  EXPECT_EQ(merged.change, Change::changed);
  EXPECT_FALSE(merged.replaced) << "parts of both survive";
  later.version = 2;
  EXPECT_EQ(held(registry, "x"), later);
  Values version_only = later;
  version_only.version = 7;
  EXPECT_EQ(merge(registry, version_only).change, Change::changed);
  EXPECT_EQ(held(registry, "x"), version_only);
}

// A heartbeat of this node reaches others and stays.
TEST(RegistryMerge, AHeartbeatOutlivesCopiesOfBefore) {
  Registry here(config_of("node-a"));
  Registry there(config_of("node-b"));
  register_local(here, "x");
  gossip(here, there);
  const Values before = held(here, "x");
  ASSERT_TRUE(here.heartbeat(key_of("x"), kNow + kSecond));
  EXPECT_EQ(held(here, "x").version, 2);
  EXPECT_EQ(held(here, "x").last_heartbeat.us, kNow + kSecond);
  gossip(here, there, kNow + kSecond);
  merge(there, before, kNow + kSecond);
  merge(here, before, kNow + kSecond);
  EXPECT_EQ(held(there, "x"), held(here, "x"));
  EXPECT_EQ(held(there, "x").version, 2);
}

// What this node does after it has heard of something is stamped after it.
TEST(RegistryMerge, StampsAndClocksAreMergedOnReceipt) {
  Registry registry(config_of("node-a"));
  Values ahead = arriving("x");
  ahead.hlc = {kNowMs + 30'000, 7};
  ahead.clock = {{"node-b", 4}, {"node-c", 2}};
  merge(registry, ahead);
  register_local(registry, "y");
  EXPECT_EQ(held(registry, "y").hlc, (Hlc{kNowMs + 30'000, 8}));
  EXPECT_EQ(clock_of(registry), (Counts{{"node-a", 1}, {"node-b", 4}, {"node-c", 2}}));
  EXPECT_EQ(held(registry, "y").clock, (Counts{{"node-a", 1}})) << "causality per entity";
  register_local(registry, "x");
  EXPECT_EQ(held(registry, "x").clock, (Counts{{"node-a", 2}, {"node-b", 4}, {"node-c", 2}}));
  Values loser = arriving("x", "node-d");
  loser.clock = {{"node-d", 9}};
  loser.hlc.ms -= 1;
  EXPECT_EQ(merge(registry, loser).change, Change::none);
  EXPECT_EQ(clock_of(registry).at("node-d"), 9) << "one that loses happened as well";
}

// Whatever the order in which states arrive, all nodes end with the same one.
TEST(RegistryMerge, AllOrdersEndInOneState) {
  std::vector<Values> states(4, arriving("x"));
  states[0].endpoint = "http://one";
  states[1].endpoint = "http://two";
  states[2].clock = {{"node-b", 1}, {"node-c", 5}};
  states[2].hlc.ms -= 10;
  states[3].node_id = "node-c";
  std::vector<std::size_t> order{0, 1, 2, 3};
  std::vector<std::uint64_t> results;
  do {
    Registry registry(config_of("node-a"));
    for (const std::size_t index : order) {
      merge(registry, states[index]);
      merge(registry, states[index]);
    }
    results.push_back(registry.fingerprint(registry.find(key_of("x"))));
  } while (std::next_permutation(order.begin(), order.end()));
  EXPECT_THAT(results, ::testing::Each(results.front()));
}

// ---- what is refused

void expect_refused(Registry& registry, const Values& values, Refusal refusal) {
  const Hlc before = registry.clock().last();
  const std::uint64_t counted = registry.refused(refusal);
  const std::uint64_t revision = registry.revision();
  const std::string vector_clock = registry.vector_clock();
  const std::int64_t version = registry.local_version();
  const Registry::Merged merged = merge(registry, values);
  EXPECT_EQ(merged.change, Change::refused);
  EXPECT_EQ(merged.refusal, refusal) << name_of(merged.refusal);
  EXPECT_EQ(merged.slot, Registry::kNone);
  EXPECT_EQ(registry.refused(refusal), counted + 1);
  EXPECT_EQ(registry.revision(), revision);
  EXPECT_EQ(registry.clock().last(), before) << "moves nobody's clock";
  EXPECT_EQ(registry.vector_clock(), vector_clock);
  EXPECT_EQ(registry.local_version(), version);
}

// Stamps and heartbeats from the future.
TEST(RegistryMerge, WhatIsFurtherAheadThanTheBoundIsRefused) {
  Registry registry(config_of("node-a"));
  Values values = arriving("x", "node-a");
  values.version = 77;
  values.hlc.ms = kNowMs + 60'001;
  expect_refused(registry, values, Refusal::stamp_ahead);
  values.hlc = {kMost, kMost};
  expect_refused(registry, values, Refusal::stamp_ahead);
  values.hlc.ms = kNowMs + 60'000;
  values.last_heartbeat.us = kNow + kMinute + 1;
  expect_refused(registry, values, Refusal::heartbeat_ahead);
  values.last_heartbeat.us = kLatestUs;
  expect_refused(registry, values, Refusal::heartbeat_ahead);
  values.last_heartbeat.us = kNow + kMinute;
  EXPECT_EQ(merge(registry, values).change, Change::added) << "up to the bound";
}

// What they hold has stamps that they would refuse now.
TEST(RegistryMerge, NodesWhoseClocksAreAllSetBackBelieveOwnersAtOnce) {
  Registry here(config_of("node-a"));
  Registry there(config_of("node-b"));
  const std::int64_t ahead = kNow + 60 * kMinute;
  for (const char* id : {"moved", "removed", "beats"}) {
    register_local(here, id, ahead);
  }
  gossip(here, there, ahead);
  const Values before = held(there, "moved");
  register_local(here, "moved", kNow);
  ASSERT_TRUE(here.unregister_local(key_of("removed"), kNow));
  ASSERT_TRUE(here.heartbeat(key_of("beats"), kNow));
  gossip(there, here, kNow);
  gossip(here, there, kNow);
  for (const char* id : {"moved", "removed", "beats"}) {
    EXPECT_EQ(held(there, id), held(here, id)) << id;
    EXPECT_EQ(held(there, id).hlc.ms, kNowMs) << id;
  }
  merge(here, before, ahead);  // from a node that was away
  EXPECT_EQ(held(here, "moved").registered_at.us, kNow);
}

// Of stamps that are equal; the agent would seem to live for as long as the clocks were ahead.
TEST(RegistryMerge, AHeartbeatFromBeforeAllClocksWereSetBackDoesNotStay) {
  Registry here(config_of("node-a"));
  Registry there(config_of("node-b"));
  register_local(here, "x", kNow - kMinute);
  for (const std::int64_t now : {kNow + 60 * kMinute, kNow}) {
    ASSERT_TRUE(here.heartbeat(key_of("x"), now));
    gossip(here, there, now);
    EXPECT_EQ(held(there, "x").last_heartbeat.us, now);
  }
}

// A local registration never loses silently.
TEST(RegistryMerge, ALocalRegistrationWinsOverAStampFromTheFuture) {
  Registry registry(config_of("node-a"));
  Values ahead = arriving("x");
  ahead.hlc = {kNowMs + 60'000, kMost};
  merge(registry, ahead);
  EXPECT_EQ(register_local(registry, "x").change, Change::changed);
  EXPECT_EQ(held(registry, "x").node_id, "node-a");
  EXPECT_EQ(held(registry, "x").hlc, (Hlc{kNowMs + 60'001, 0}));

  Values injected = arriving("y");  // as Python code can, past the bounds
  injected.hlc = {kNowMs + 3'600'000, 3};
  registry.put(key_of("y"), injected.entry().view());
  EXPECT_EQ(register_local(registry, "y").change, Change::changed);
  EXPECT_EQ(held(registry, "y").hlc, (Hlc{kNowMs + 3'600'000, 4}));
  EXPECT_LT(registry.clock().last().ms, kNowMs + 61'000) << "the node's clock does not follow it there";
  EXPECT_EQ(merge(registry, injected).refusal, Refusal::stamp_ahead);
}

TEST(RegistryMerge, EntriesBeyondTheLimitsAreRefused) {
  Config config = config_of("node-a");
  config.limits.max_entries = 2;
  config.limits.max_text_bytes = 64;
  Registry registry(config);
  Values values = arriving("x");
  values.endpoint.assign(65, 'x');
  expect_refused(registry, values, Refusal::text_too_long);
  values = arriving("x");
  values.version = -1;
  expect_refused(registry, values, Refusal::out_of_range);
  merge(registry, arriving("x"));
  merge(registry, arriving("y"));
  expect_refused(registry, arriving("z"), Refusal::registry_full);
  Values newer = arriving("y");
  newer.hlc.counter = 5;
  EXPECT_EQ(merge(registry, newer).change, Change::changed) << "what is known is still kept up to date";
  EXPECT_EQ(register_local(registry, "own").change, Change::added) << "others cannot lock this node out";
}

TEST(RegistryMerge, AllEntriesTogetherAreBounded) {
  Config config = config_of("node-a");
  config.limits.max_bytes = 1000;
  Registry registry(config);
  Values large = arriving("x");
  large.endpoint.assign(700, 'x');
  merge(registry, large);
  Values second = arriving("y");
  second.endpoint.assign(300, 'x');
  expect_refused(registry, second, Refusal::registry_full);
  Values small = arriving("y");
  small.endpoint = "short";
  EXPECT_EQ(merge(registry, small).change, Change::added);
  small.endpoint.assign(300, 'x');
  small.hlc.counter = 1;
  expect_refused(registry, small, Refusal::registry_full);
  large.endpoint.assign(705, 'x');
  large.hlc.counter = 1;
  EXPECT_EQ(merge(registry, large).change, Change::changed) << "in the place of the one that goes";
  large.endpoint.assign(10, 'x');
  large.hlc.counter = 2;
  EXPECT_EQ(merge(registry, large).change, Change::changed);
  EXPECT_EQ(merge(registry, small).change, Change::changed) << "room was made";
}

// ---- the other side: as v1.2 does

TEST(RegistryMerge, V12PolicyPicksAsV12DoesAndMovesNoClock) {
  Registry registry(v1_2_config("node-a"));
  Values far = arriving("x");
  far.hlc = {kMost, kMost};
  EXPECT_EQ(merge(registry, far).change, Change::added) << "no bound";
  EXPECT_EQ(registry.clock().last(), Hlc{});
  EXPECT_TRUE(registry.vector_clock().empty());
  const Registry::Merged same = merge(registry, far);
  EXPECT_EQ(same.change, Change::changed) << "identical stamps: the other one is picked";
  EXPECT_TRUE(same.replaced);
  Values after = arriving("x");
  after.clock = {{"node-b", 2}};
  EXPECT_EQ(merge(registry, after).change, Change::changed) << "the vector clock comes first";
  EXPECT_EQ(held(registry, "x"), after);
  EXPECT_EQ(merge(registry, far).change, Change::none);
}

TEST(RegistryMerge, V12PolicyKeepsTheLaterHeartbeatOfASignedEntry) {
  Registry registry(v1_2_config("node-a"));
  Values earlier = arriving("x");
  earlier.signature = "signature";
  Values later = earlier;
  ++later.last_heartbeat.us;
  merge(registry, earlier);
  EXPECT_EQ(merge(registry, later).change, Change::changed);
  EXPECT_EQ(merge(registry, earlier).change, Change::none);
  EXPECT_EQ(held(registry, "x"), later);
}

TEST(RegistryMerge, V12PolicyLetsALocalRegistrationLose) {
  Registry registry(v1_2_config("node-a"));
  Values ahead = arriving("x");
  ahead.hlc = {kNowMs + 3'600'000, 0};
  merge(registry, ahead);
  const Registry::Merged merged = register_local(registry, "x");
  EXPECT_EQ(merged.change, Change::none);
  EXPECT_EQ(merged.slot, registry.find(key_of("x")));
  EXPECT_EQ(held(registry, "x"), ahead);
  EXPECT_EQ(register_local(registry, "y").change, Change::added);
  EXPECT_EQ(held(registry, "y").version, 2) << "the counters have moved";
  EXPECT_EQ(held(registry, "y").clock, (Counts{{"node-a", 2}}));
  registry.heartbeat(key_of("y"), kNow);
  register_local(registry, "y");
  EXPECT_EQ(held(registry, "y").version, 3) << "as v1.2: heartbeats do not count";
}

}  // namespace
}  // namespace peercore::registry
