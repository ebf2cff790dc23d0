// What a digest is answered with, and that every exchange ends.

#include <array>
#include <cstdint>
#include <string>
#include <tuple>
#include <utility>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "peercore/registry/heartbeat_list.hpp"
#include "registry/gossip_exchange.hpp"

namespace peercore::registry {
namespace {

using namespace testing;
using ::testing::ElementsAre;
using ::testing::IsEmpty;
using ::testing::SizeIs;
using Kind = Gossip::Effect::Kind;

// ---- answers to a sketch

TEST(GossipSketch, WhoAgreesSaysNothing) {
  GossipNode self = node();
  GossipNode other = node("other");
  store_many(self, "agent", 200);
  store_many(other, "agent", 200);
  EXPECT_EQ(exchange(self, other).digests, 1U);
  EXPECT_EQ(exchange(self, other).entry_messages, 0U);
}

TEST(GossipSketch, EntriesGoFirstThenTheQuestion) {
  GossipNode self = node();
  GossipNode other = node("other");
  store_many(self, "agent", 500);
  store_many(other, "agent", 500);
  store(self, values("mine"));
  store(self, values("changed", 2));
  store(other, values("changed", 1));
  store(other, values("theirs"));
  Numbers numbers(7);
  const auto answers = self.receive(other.round(kNow, numbers.function())[0], kNow);
  ASSERT_THAT(answers, SizeIs(2));
  EXPECT_THAT(ids(answers[0]), ElementsAre("mine", "changed"));
  EXPECT_EQ(answers[0].to, "other");
  EXPECT_TRUE(answers[1].reply && answers[1].stamps && !answers[1].all);
  EXPECT_THAT(answers[1].want, SizeIs(2));
  EXPECT_THAT(answers[1].versions, IsEmpty());
  EXPECT_FALSE(answers[1].sketch);
  // Taking in the entries first makes one of the two not worth sending any more.
  EXPECT_THAT(other.receive(answers[0], kNow), IsEmpty());
  const auto last = other.receive(answers[1], kNow);
  ASSERT_THAT(last, SizeIs(1));
  EXPECT_THAT(ids(last[0]), ElementsAre("theirs"));
  EXPECT_THAT(self.receive(last[0], kNow), IsEmpty());
  EXPECT_EQ(shared(self), shared(other));
}

TEST(GossipSketch, EntriesGoInBatches) {
  Gossip::Options small = options();
  small.batch = 4;
  GossipNode self = node_of(small);
  GossipNode other = node("other");
  store_many(self, "agent", 10);
  Numbers numbers(8);
  const auto answers = self.receive(other.round(kNow, numbers.function())[0], kNow);
  ASSERT_THAT(answers, SizeIs(3));
  EXPECT_THAT(ids(answers[0]), ElementsAre("agent0", "agent1", "agent2", "agent3"));
  EXPECT_THAT(answers[1].entries, SizeIs(4));
  EXPECT_THAT(ids(answers[2]), ElementsAre("agent8", "agent9"));
}

TEST(GossipSketch, ALargerOneFollowsWhereItDoesNotDo) {
  GossipNode self = node();
  GossipNode other = node("other");
  store_many(self, "agent", 1000);
  store_many(other, "agent", 1000);
  store_many(self, "mine", 150);
  Numbers numbers(9);
  auto answers = self.receive(other.round(kNow, numbers.function())[0], kNow);
  ASSERT_THAT(answers, SizeIs(1));
  EXPECT_TRUE(answers[0].reply);
  EXPECT_EQ(answers[0].sketch, self.registry().sketch(1, kNow).encode());
  const Traffic traffic = run(self, other, std::move(answers));
  EXPECT_EQ(traffic.digests, 2U) << "the sketch, then what the other wants";
  EXPECT_EQ(traffic.entries, 150U);
  EXPECT_EQ(shared(self), shared(other));
}

TEST(GossipSketch, SizesThatCannotDoAreLeftOut) {
  GossipNode self = node();
  GossipNode other = node("other");
  other.ignore_heartbeat_lists();
  store(self, values("both"));
  store(other, values("both"));
  store_many(self, "mine", 1500);
  Numbers numbers(10);
  auto answers = self.receive(other.round(kNow, numbers.function())[0], kNow);
  ASSERT_THAT(answers, SizeIs(1));
  EXPECT_EQ(Sketch::decode(*answers[0].sketch)->level(), 2U);
  EXPECT_EQ(run(self, other, std::move(answers)).entries, 1500U);
  EXPECT_EQ(shared(self), shared(other));
}

/// Gives both nodes 9,000 agents that were registered an hour ago. Each node has a third of them in a newer version.
void store_beyond_the_largest_sketch(GossipNode& a, GossipNode& b) {
  const auto agent = [](std::size_t number, bool is_newer) {
    Values made = values(test::numbered("agent", number), is_newer ? 2 : 1, "third");
    made.registered_at.us -= 3600 * kSecond;
    return made;
  };
  for (std::size_t i = 0; i < 9000; ++i) {
    store(a, agent(i, i % 3 == 0));
    store(b, agent(i, i % 3 == 1));
  }
}

TEST(GossipSketch, BeyondTheLargestVersionsFindWhatIsNewer) {
  GossipNode self = node();
  GossipNode other = node("other");
  other.ignore_heartbeat_lists();
  store_beyond_the_largest_sketch(self, other);
  const Traffic traffic = exchange(other, self);
  EXPECT_EQ(traffic.digests, 3U) << "the sketch, and the versions of each";
  EXPECT_EQ(traffic.entries, 6000U);
  EXPECT_EQ(shared(self), shared(other));
  Numbers numbers(11);
  for (const Message& digest : self.round(kNow, numbers.function())) {
    EXPECT_EQ(digest.versions.empty(), digest.to == "other") << "its reply had no stamps, but it understands them";
  }
}

TEST(GossipSketch, BeyondTheLargestAMoveArrivesDespiteItsLowerVersion) {
  GossipNode self = node();
  GossipNode other = node("other");
  other.ignore_heartbeat_lists();
  store_beyond_the_largest_sketch(self, other);
  store(other, values("moved", 500, "third"));
  Values moved = values("moved", 1, "fourth");
  moved.hlc = {kNow / 1000, 0};
  store(self, moved);
  static_cast<void>(exchange(other, self));
  EXPECT_EQ(shared(self), shared(other));
}

TEST(GossipSketch, BeyondTheLargestAnEmptyNodeAsksForEverything) {
  GossipNode self = node();
  GossipNode other = node("other");
  other.ignore_heartbeat_lists();
  store_many(other, "theirs", 3500);
  EXPECT_EQ(exchange(other, self).entries, 3500U);
  EXPECT_EQ(shared(self), shared(other));
}

// Versions would tell neither their heartbeats nor their removals.
TEST(GossipSketch, BeyondTheLargestAllSignedEntriesAreExchanged) {
  GossipNode self = node();
  GossipNode other = node("other");
  other.ignore_heartbeat_lists();
  for (std::size_t i = 0; i < 2500; ++i) {
    Values mine = values(test::numbered("mine", i));
    mine.signature = "signature";
    store(self, mine);
  }
  store_many(other, "theirs", 3500);
  Numbers numbers(11);
  auto answers = self.receive(other.round(kNow, numbers.function())[0], kNow);
  ASSERT_THAT(answers, SizeIs(4));
  EXPECT_THAT(answers[3].entries, SizeIs(500));
  EXPECT_TRUE(answers[0].all && answers[0].reply);
  EXPECT_FALSE(answers[0].sketch);
  const Traffic traffic = run(self, other, std::move(answers));
  EXPECT_EQ(traffic.digests, 1U);
  EXPECT_EQ(shared(self), shared(other));
}

TEST(GossipSketch, OneThatIsNoneIsCounted) {
  GossipNode self = node();
  store(self, values("agent"));
  Message hostile;
  hostile.from = "other";
  hostile.stamps = true;
  hostile.sketch = "EAA";
  EXPECT_THAT(self.receive(hostile, kNow), IsEmpty());
  EXPECT_EQ(self.registry().refused(Refusal::invalid_sketch), 1U);
  hostile.versions = {{"agent", 2}};
  EXPECT_THAT(self.receive(hostile, kNow), SizeIs(1)) << "the list beside it is read";
  EXPECT_EQ(self.registry().refused(Refusal::invalid_sketch), 2U);
}

TEST(GossipSketch, StampsThatAskForNothingGetNothing) {
  GossipNode self = node();
  store(self, values("agent"));
  Message message;
  message.from = "other";
  message.stamps = true;
  EXPECT_THAT(self.receive(message, kNow), IsEmpty());
  message.stamps = false;
  EXPECT_THAT(self.receive(message, kNow), SizeIs(1)) << "v1.2 with an empty registry";
}

// ---- heartbeat lists

constexpr std::size_t kAgents = 300;

/// Gives both nodes the same agents. Each has had a heartbeat that only one of the two knows of.
void store_with_heartbeats(GossipNode& a, GossipNode& b, bool is_signed) {
  for (std::size_t i = 0; i < kAgents; ++i) {
    Values agent = values(test::numbered("agent", i), 1, "third");
    if (is_signed) {
      agent.signature = "signature";
    }
    store(i % 2 == 0 ? a : b, agent);
    agent.last_heartbeat = {kNow, i % 5 == 0 ? 3600 : 0};
    agent.version += is_signed ? 0 : 1;
    store(i % 2 == 0 ? b : a, agent);
  }
}

Message list_of(const std::vector<ListedHeartbeat>& list) {
  Message message;
  message.from = "other";
  message.stamps = true;
  message.heartbeats = encode_heartbeats(list);
  return message;
}

ListedHeartbeat listed(GossipNode& node, const std::string& id, std::int64_t heartbeat_us, std::int64_t version = 1) {
  const std::uint64_t fingerprint = node.registry().static_fingerprint(node.registry().find(test::key_of(id)));
  return {.static_fingerprint = fingerprint, .last_heartbeat = {heartbeat_us, 0}, .version = version};
}

TEST(GossipHeartbeats, TravelWithoutTheirEntries) {
  for (const bool is_signed : {false, true}) {
    GossipNode self = node();
    GossipNode other = node("other");
    store_with_heartbeats(self, other, is_signed);
    const Traffic traffic = exchange(self, other);
    EXPECT_EQ(traffic.digests, 3U) << "the sketch, and the list of each";
    EXPECT_EQ(traffic.entries, 0U);
    EXPECT_EQ(shared(self), shared(other));
  }
}

TEST(GossipHeartbeats, OtherChangesTravelAsEntries) {
  GossipNode self = node();
  GossipNode other = node("other");
  store_with_heartbeats(self, other, true);
  static_cast<void>(exchange(self, other));  // the static fingerprints are cached now
  store_many(self, "mine", 100);
  store_many(other, "theirs", 100);
  Values removed = values("agent7", 2, "third");
  removed.status = crdt::Status::tombstone;
  store(self, removed);
  EXPECT_EQ(exchange(self, other).entries, 201U);
  EXPECT_EQ(shared(self), shared(other));
}

TEST(GossipHeartbeats, ANodeThatChecksEntriesGetsTheNewerOnesWhole) {
  for (const bool begins : {false, true}) {
    GossipNode self = node();
    GossipNode other = node("other");
    self.insist_on_entries();
    store_with_heartbeats(self, other, true);
    EXPECT_EQ((begins ? exchange(self, other) : exchange(other, self)).entries, kAgents / 2);
    EXPECT_EQ(shared(self), shared(other));
  }
}

TEST(GossipHeartbeats, AreNotSentToAnOlderReleaseNorUnderTheMergeRuleOfV12) {
  Config config;
  config.node_id = "other";
  config.merge_policy = MergePolicy::v1_2;
  std::array<GossipNode, 2> others{node("other"), GossipNode(config, options("other"))};
  others[0].ignore_heartbeat_lists();
  for (GossipNode& other : others) {
    GossipNode self = node();
    store_with_heartbeats(self, other, false);
    Numbers numbers(12);
    EXPECT_TRUE(self.receive(other.round(kNow, numbers.function())[0], kNow).at(0).sketch);
    EXPECT_TRUE(other.receive(self.round(kNow, numbers.function())[0], kNow).at(0).sketch);
  }
}

TEST(GossipHeartbeats, AListThatAgreesGetsNoResponseAndAReplyNoList) {
  GossipNode self = node();
  store(self, values("agent"));
  EXPECT_THAT(self.receive(list_of({listed(self, "agent", kNow)}), kNow), IsEmpty());
  Message behind = list_of({listed(self, "agent", kNow - kSecond)});
  const auto answers = self.receive(behind, kNow);
  ASSERT_THAT(answers, SizeIs(1));
  EXPECT_TRUE(answers[0].reply);
  EXPECT_EQ(answers[0].heartbeats, encode_heartbeats({listed(self, "agent", kNow)}));
  behind.reply = true;
  EXPECT_THAT(self.receive(behind, kNow), IsEmpty());
}

TEST(GossipHeartbeats, AreRefusedLikeEntriesAndNeverChangeASignedVersion) {
  GossipNode self = node();
  Values signed_one = values("signed");
  signed_one.signature = "signature";
  store(self, signed_one);
  store(self, values("ahead"));
  store(self, values("negative"));
  const auto before = shared(self);
  static_cast<void>(self.receive(list_of({listed(self, "signed", kNow, 2), listed(self, "ahead", kNow + 61 * kSecond),
                                          listed(self, "negative", kNow, -1)}),
                                 kNow));
  EXPECT_EQ(shared(self), before);
  EXPECT_EQ(self.registry().refused(Refusal::heartbeat_ahead), 1U);
  EXPECT_EQ(self.registry().refused(Refusal::out_of_range), 1U);
}

TEST(GossipHeartbeats, AMalformedListIsCountedAndALongOneCut) {
  Config config;
  config.node_id = "self";
  config.limits.max_entries = 2;
  GossipNode self(config, options());
  store(self, values("agent"));
  const auto before = shared(self);
  Message message = list_of({{}, {}, listed(self, "agent", kNow)});
  static_cast<void>(self.receive(message, kNow));
  EXPECT_EQ(self.registry().refused(Refusal::too_many_entries), 1U);
  EXPECT_EQ(shared(self), before);
  message.heartbeats = "AAAA";
  EXPECT_THAT(self.receive(message, kNow), IsEmpty());
  EXPECT_EQ(self.registry().refused(Refusal::invalid_sketch), 1U);
}

// ---- questions

TEST(GossipWant, IsAnsweredWithWhatIsStillThere) {
  GossipNode self = node();
  store_many(self, "agent", 5);
  Message message;
  message.from = "other";
  message.stamps = message.reply = true;
  message.want = {7, *shared(self).rbegin(), *shared(self).begin(), 0};
  const auto answers = self.receive(message, kNow);
  ASSERT_THAT(answers, SizeIs(1));
  EXPECT_THAT(answers[0].entries, SizeIs(2));
  message.want = {7};
  EXPECT_THAT(self.receive(message, kNow), IsEmpty());
}

TEST(GossipWant, BringsAnEntryWhoseHeartbeatFollowedTheSketch) {
  GossipNode self = node();
  GossipNode other = node("other");
  store(self, values("agent", 1, self.id()));
  store(self, values("unchanged", 1, self.id()));
  store(other, values("unchanged", 1, self.id()));
  self.gossip().note_node("other", kNow);
  Numbers numbers(20);
  const auto wants = other.receive(self.round(kNow, numbers.function())[0], kNow);
  ASSERT_THAT(wants, SizeIs(1));

  self.registry().set_last_heartbeat(self.registry().find(test::key_of("agent")), {kNow + 1, 0});
  const auto answers = self.receive(wants[0], kNow + 2);
  ASSERT_THAT(answers, SizeIs(1));
  EXPECT_THAT(ids(answers[0]), ElementsAre("agent"));
}

TEST(GossipWant, IsLookedAtUpToTheLargestSketch) {
  GossipNode self = node();
  store(self, values("agent"));
  Message message;
  message.from = "other";
  message.stamps = true;
  message.want.assign(4096, 7);
  message.want.push_back(*shared(self).begin());
  EXPECT_THAT(self.receive(message, kNow), IsEmpty());
  message.want.erase(message.want.begin());
  EXPECT_THAT(self.receive(message, kNow), SizeIs(1));
}

TEST(GossipWant, AllIsEverythingThatIsShared) {
  GossipNode self = node();
  store_many(self, "agent", 3);
  Values tombstone = values("deleted");
  tombstone.status = crdt::Status::tombstone;
  store(self, tombstone);
  Values old = values("expired");
  old.last_heartbeat.us = kNow - 121 * kSecond;
  store(self, old);
  Message message;
  message.from = "other";
  message.stamps = message.all = true;
  const auto answers = self.receive(message, kNow);
  ASSERT_THAT(answers, SizeIs(1));
  EXPECT_THAT(ids(answers[0]), ElementsAre("agent0", "agent1", "agent2", "deleted"));
}

TEST(GossipWant, IsNotUnderstoodWithoutTheExtension) {
  GossipNode self = node("self", false);
  store(self, values("agent"));
  Message message;
  message.from = "other";
  message.versions = {{"agent", 1}};
  message.stamps = message.all = true;
  EXPECT_THAT(self.receive(message, kNow), IsEmpty());
}

// ---- v1.2's digest

TEST(GossipVersions, OnlyTheOwnerSendsALowerVersion) {
  GossipNode self = node();
  for (const char* id : {"same", "newer", "older", "missing"}) {
    store(self, values(id, 4, "third"));
  }
  store(self, values("own same", 4, "self"));
  store(self, values("own older", 4, "self"));
  Message digest;
  digest.from = "other";
  digest.versions = {{"same", 4}, {"newer", 3}, {"older", 5}, {"own same", 4}, {"own older", 5}};
  const auto answers = self.receive(digest, kNow);
  ASSERT_THAT(answers, SizeIs(2));
  EXPECT_THAT(ids(answers[0]), ElementsAre("newer", "missing", "own older"));
}

TEST(GossipVersions, AnOwnerWhoseVersionFellIsAskedForItsEntry) {
  GossipNode self = node();
  store(self, values("restarted", 40));
  store(self, values("behind", 40, "third"));
  Message digest;
  digest.from = "other";
  digest.versions = {{"restarted", 1}, {"behind", 1}};
  const auto answers = self.receive(digest, kNow);
  ASSERT_THAT(answers, SizeIs(2));
  EXPECT_THAT(answers[1].versions, ElementsAre(::testing::Key("behind")));
}

TEST(GossipVersions, ANewSignedEntryOfOursIsAskedForDuringOneLifetime) {
  GossipNode self = node();
  Values own = values("signed", 1, "self");
  own.signature = "signature";
  store(self, own);
  Message digest;
  digest.from = "other";
  digest.versions = {{"signed", 1}};
  const auto answers = self.receive(digest, kNow);
  ASSERT_THAT(answers, SizeIs(2));
  EXPECT_THAT(answers[1].versions, IsEmpty());
  self.registry().heartbeat(test::key_of("signed"), kNow + 120 * kSecond);
  EXPECT_THAT(self.receive(digest, kNow + 120 * kSecond), SizeIs(1));
}

// Heartbeats leave the version of a signed entry alone.
TEST(GossipVersions, SignedEntriesGoOutThoughTheirVersionsAgree) {
  GossipNode self = node();
  Values signed_one = values("signed", 4, "third");
  signed_one.signature = "signature";
  store(self, signed_one);
  signed_one.entity_id = "deleted";
  signed_one.status = crdt::Status::tombstone;
  store(self, signed_one);
  store(self, values("unsigned", 4));
  Message digest;
  digest.from = "other";
  digest.versions = {{"signed", 4}, {"deleted", 4}, {"unsigned", 4}};
  const auto answers = self.receive(digest, kNow);
  ASSERT_THAT(answers, SizeIs(1));
  EXPECT_THAT(ids(answers[0]), ElementsAre("signed"));
  EXPECT_THAT(self.receive(digest, kNow + 90 * kSecond), IsEmpty()) << "not when it is about to expire";
  digest.from = "third";
  EXPECT_THAT(self.receive(digest, kNow), IsEmpty()) << "not back to its owner";
}

// V1.2 never asked for what it lacked.
TEST(GossipVersions, WhatIsLackingIsAskedForOnce) {
  GossipNode self = node();
  store(self, values("agent", 4));
  Message digest;
  digest.from = "other";
  digest.versions = {{"agent", 4}, {"unknown", 1}};
  const auto answers = self.receive(digest, kNow);
  ASSERT_THAT(answers, SizeIs(1));
  EXPECT_EQ(answers[0].kind, Kind::digest);
  EXPECT_EQ(answers[0].to, "other");
  EXPECT_TRUE(answers[0].reply);
  EXPECT_FALSE(answers[0].stamps);
  EXPECT_THAT(answers[0].versions, SizeIs(1));
  digest.reply = true;
  EXPECT_THAT(self.receive(digest, kNow), IsEmpty()) << "a reply is not answered by another one";
  digest.reply = false;
  digest.versions = {{"agent", 5}};
  EXPECT_THAT(self.receive(digest, kNow), SizeIs(1)) << "a larger version may be newer";
}

TEST(GossipVersions, ExpiredEntriesAreAskedForAndNotSent) {
  GossipNode self = node();
  Values old = values("expired");
  old.last_heartbeat.us = kNow - 121 * kSecond;
  store(self, old);
  Message digest;
  digest.from = "other";
  EXPECT_THAT(self.receive(digest, kNow), IsEmpty());
  digest.versions = {{"expired", 1}};
  const auto answers = self.receive(digest, kNow);
  ASSERT_THAT(answers, SizeIs(1));
  EXPECT_TRUE(answers[0].reply);
}

TEST(GossipVersions, LookedAtUpToABound) {
  Config config;
  config.node_id = "self";
  config.limits.max_message_entries = 10;
  GossipNode self(config, options());
  store_many(self, "agent", 5);
  Message digest;
  digest.from = "other";
  digest.reply = true;
  for (std::size_t i = 0; i < 10; ++i) {
    digest.versions.emplace_back(test::numbered("filler", i), 1);
  }
  for (std::size_t i = 0; i < 5; ++i) {
    digest.versions.emplace_back(test::numbered("agent", i), 1);
  }
  EXPECT_THAT(self.receive(digest, kNow), IsEmpty()) << "as many as we have and ten more";
  EXPECT_EQ(self.registry().refused(Refusal::too_many_entries), 0U);
  digest.versions.insert(digest.versions.begin(), {"one", 1});
  const auto answers = self.receive(digest, kNow);
  ASSERT_THAT(answers, SizeIs(1));
  EXPECT_THAT(ids(answers[0]), ElementsAre("agent4"));
  EXPECT_EQ(self.registry().refused(Refusal::too_many_entries), 1U);
}

// ---- any two registries

/// Entries of few entities in states that differ, agree, expire and are deleted.
void fill(GossipNode& node, Numbers& numbers, std::size_t most) {
  const std::size_t number = numbers.below(most + 1);
  for (std::size_t i = 0; i < number; ++i) {
    const std::uint64_t entity = numbers.below(most);
    Values some = values(test::numbered("e", entity), static_cast<std::int64_t>(numbers.below(3)) + 1,
                         test::numbered("n", numbers.below(3)));
    // All states of an entity expire, or none: one that has and wins hides those that have not until it is cleaned up.
    const bool expired = entity % 3 == 0;
    some.last_heartbeat.us -= expired ? 180 * kSecond : 0;
    some.status = !expired && numbers.below(5) == 0 ? crdt::Status::tombstone : crdt::Status::active;
    some.endpoint = test::numbered("http://", numbers.below(2));
    store(node, some);
  }
}

class AnyTwo : public ::testing::TestWithParam<std::tuple<bool, bool>> {};

// The first digest and one that answers it; with sketches one of each size, and then a list of each node.
TEST_P(AnyTwo, ExchangeEndsAndAgrees) {
  const auto [extended_a, extended_b] = GetParam();
  const bool sketches = extended_a && extended_b;
  for (std::uint64_t seed = 0; seed < 60; ++seed) {
    SCOPED_TRACE(seed);
    Numbers numbers(seed);
    GossipNode a = node("a", extended_a);
    GossipNode b = node("b", extended_b);
    const std::size_t most = std::size_t{4} << (2 * numbers.below(5));
    fill(a, numbers, most);
    fill(b, numbers, most);
    for (const Traffic& traffic : {exchange(a, b), exchange(b, a)}) {
      EXPECT_LE(traffic.digests, sketches ? Sketch::kLevels + 2 : 2U);
      EXPECT_LE(traffic.entry_messages, 4U);
    }
    if (sketches) {
      // Parts of two states may make a third, which the other has at the next exchange.
      static_cast<void>(exchange(a, b));
      EXPECT_EQ(shared(a), shared(b));
    }
  }
}

INSTANTIATE_TEST_SUITE_P(Gossip, AnyTwo, ::testing::Combine(::testing::Bool(), ::testing::Bool()));

}  // namespace
}  // namespace peercore::registry
