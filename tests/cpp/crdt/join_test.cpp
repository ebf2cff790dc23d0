#include "peercore/crdt/join.hpp"

#include <algorithm>
#include <functional>
#include <string>
#include <vector>

#include "crdt/entry_values.hpp"
#include "gtest/gtest.h"
#include "peercore/base/hex.hpp"
#include "peercore/crdt/vector_clock.hpp"

namespace peercore::crdt {
namespace {

using testing::Counts;
using testing::RandomValues;
using testing::Values;
using testing::values_of;

std::string hex(const std::array<std::uint8_t, 32>& digest) {
  return to_hex({reinterpret_cast<const char*>(digest.data()), digest.size()});
}

Winner winner(const Values& mine, const Values& theirs) {
  const Entry left = mine.entry();
  const Entry right = theirs.entry();
  return join(left.view(), right.view()).winner;
}

Values joined(const Values& mine, const Values& theirs) {
  const Entry left = mine.entry();
  const Entry right = theirs.entry();
  return values_of(join(left.view(), right.view()).view);
}

Values with(const std::function<void(Values&)>& change) {
  Values values;
  change(values);
  return values;
}

// The larger key wins whole, whichever side it is on, and takes nothing over from the other.
void expect_larger(const Values& larger, const Values& smaller) {
  EXPECT_EQ(winner(larger, smaller), Winner::mine);
  EXPECT_EQ(winner(smaller, larger), Winner::theirs);
  EXPECT_EQ(joined(larger, smaller), larger);
  EXPECT_EQ(joined(smaller, larger), larger);
}

// ---- the order of keys

TEST(Join, StampComesFirst) {
  const Values later = with([](Values& v) { v.hlc.counter += 1; });
  const Values earlier = with([](Values& v) {
    v.clock = {{"node-a", 50}};
    v.node_id = "node-z";
    v.version = 90;
    v.signature = "s";
    v.last_heartbeat.us += 1;
  });
  expect_larger(later, earlier);
}

TEST(Join, ThenTheSumOfTheClock) {
  expect_larger(with([](Values& v) { v.clock = {{"a", 1}, {"b", 2}}; }), with([](Values& v) {
                  v.clock = {{"a", 2}};
                  v.node_id = "node-z";
                }));
}

TEST(Join, ThenTheNodeAsBytes) {
  const auto of_node = [](const char* node) { return with([node](Values& v) { v.node_id = node; }); };
  expect_larger(of_node("node-b"), of_node("node-a"));
  expect_larger(of_node("node-aa"), of_node("node-a"));
  expect_larger(of_node("\xc3\xa9"), of_node("z"));
}

// Each side took the other's copy.
TEST(Join, ThenTheContentDigest) {
  const std::vector<std::function<void(Values&)>> changes{[](Values& v) { v.entity_id = "agent-2"; },
                                                          [](Values& v) { v.entity_name = "Agent 2"; },
                                                          [](Values& v) { v.endpoint += '/'; },
                                                          [](Values& v) { v.capabilities = {"code", "review"}; },
                                                          [](Values& v) { v.capabilities = {"reviewcode"}; },
                                                          [](Values& v) { v.registered_at.us += 1; },
                                                          [](Values& v) { v.registered_at.offset_s = 60; },
                                                          [](Values& v) { v.status = Status::tombstone; },
                                                          [](Values& v) { v.clock = {{"node-b", 1}}; }};
  const Entry base = Values().entry();
  for (const auto& change : changes) {
    const Values changed = with(change);
    const bool is_larger = content_digest(changed.entry().view()) > content_digest(base.view());
    expect_larger(is_larger ? changed : Values(), is_larger ? Values() : changed);
  }
}

// ---- equal keys

TEST(Join, AnEqualStateChangesNothing) {
  EXPECT_EQ(winner(Values(), Values()), Winner::mine);
  EXPECT_EQ(joined(Values(), Values()), Values());
}

// An older copy overwrote a newer heartbeat, and the version went back.
TEST(Join, TheLaterHeartbeatAndLargerVersionSurvive) {
  const Values beaten = with([](Values& v) { v.last_heartbeat.us += 1; });
  const Values counted = with([](Values& v) { v.version = 2; });
  const Values both = with([](Values& v) {
    v.last_heartbeat.us += 1;
    v.version = 2;
  });
  EXPECT_EQ(winner(beaten, counted), Winner::both);
  EXPECT_EQ(joined(beaten, counted), both);
  EXPECT_EQ(joined(counted, beaten), both);
  EXPECT_EQ(winner(both, beaten), Winner::mine);
  EXPECT_EQ(winner(beaten, both), Winner::both) << "parts change, the rest is as it was";
}

TEST(Join, OfOneMomentTheLargerOffsetSurvives) {
  const Values east = with([](Values& v) { v.last_heartbeat.offset_s = 3600; });
  const Values west = with([](Values& v) { v.last_heartbeat.offset_s = -3600; });
  EXPECT_EQ(joined(east, west), east);
  EXPECT_EQ(joined(west, east), east);
}

TEST(Join, ASignatureSurvivesNoneAndOfTwoTheLargerPair) {
  const auto sealed = [](std::optional<std::string> signature, std::optional<std::string> key) {
    return with([&](Values& v) {
      v.signature = signature;
      v.public_key = key;
    });
  };
  const std::vector<Values> ascending{sealed({}, {}),   sealed({}, ""),   sealed({}, "k"),
                                      sealed("", {}),   sealed("", "k"),  sealed("s", {}),
                                      sealed("s", "k"), sealed("s", "l"), sealed("s\xff", {})};
  for (std::size_t larger = 1; larger < ascending.size(); ++larger) {
    for (std::size_t smaller = 0; smaller < larger; ++smaller) {
      EXPECT_EQ(joined(ascending[larger], ascending[smaller]), ascending[larger]) << larger << " and " << smaller;
      EXPECT_EQ(joined(ascending[smaller], ascending[larger]), ascending[larger]) << larger << " and " << smaller;
    }
  }
}

// ---- it is a join, for any input

class AnyThree : public ::testing::TestWithParam<unsigned> {
 protected:
  RandomValues random_{GetParam()};
};

// Nodes kept different winners.
TEST_P(AnyThree, CommutativeAssociativeIdempotent) {
  SCOPED_TRACE(::testing::Message() << "seed " << GetParam());
  int ties = 0;
  for (int step = 0; step < 4000; ++step) {
    const Values a = random_.values();
    const Values b = random_.values();
    const Values c = random_.values();
    ASSERT_EQ(joined(a, a), a);
    const Values ab = joined(a, b);
    ASSERT_EQ(ab, joined(b, a));
    ASSERT_EQ(joined(ab, c), joined(a, joined(b, c)));
    ASSERT_EQ(joined(ab, a), ab) << "what was taken in changes nothing any more";
    ASSERT_EQ(joined(ab, b), ab);
    ties += winner(a, b) == Winner::both ? 1 : 0;
  }
  EXPECT_GT(ties, 100) << "the domains are too large to test equal keys";
}

TEST_P(AnyThree, WinnerSaysWhatChanged) {
  SCOPED_TRACE(::testing::Message() << "seed " << GetParam());
  for (int step = 0; step < 4000; ++step) {
    const Values mine = random_.values();
    const Values theirs = random_.values();
    const Values result = joined(mine, theirs);
    switch (winner(mine, theirs)) {
      case Winner::mine:
        ASSERT_EQ(result, mine);
        break;
      case Winner::theirs:
        ASSERT_EQ(result, theirs);
        ASSERT_NE(result, mine);
        break;
      case Winner::both:
        ASSERT_NE(result, mine);
        ASSERT_EQ(content_digest(mine.entry().view()), content_digest(theirs.entry().view()));
        ASSERT_EQ(content_digest(mine.entry().view()), content_digest(result.entry().view()));
    }
  }
}

// Replicas that see the same states, each in an order of its own and some twice, end with the same one.
TEST_P(AnyThree, ReplicasAgreeInAnyOrder) {
  SCOPED_TRACE(::testing::Message() << "seed " << GetParam());
  for (int round = 0; round < 100; ++round) {
    std::vector<Values> states;
    for (int count = 0; count < 6; ++count) {
      states.push_back(random_.values());
    }
    Values agreed;
    for (int replica = 0; replica < 4; ++replica) {
      std::vector<Values> seen = states;
      seen.push_back(states[random_.below(states.size())]);
      for (std::size_t at = seen.size(); at > 1; --at) {
        std::swap(seen[at - 1], seen[random_.below(at)]);
      }
      Values held = seen[0];
      for (const Values& state : seen) {
        held = joined(held, state);
      }
      agreed = replica == 0 ? held : agreed;
      ASSERT_EQ(held, agreed);
    }
  }
}

TEST_P(AnyThree, SameWinnerAsV12WhereStampsAndCausalityAgree) {
  SCOPED_TRACE(::testing::Message() << "seed " << GetParam());
  int compared = 0;
  for (int step = 0; step < 4000; ++step) {
    const Entry mine = random_.values().entry();
    const Entry theirs = random_.values().entry();
    const Causality causality = compare(mine.view().clock, theirs.view().clock);
    const bool is_later = mine.hlc() > theirs.hlc();
    if (mine.hlc() == theirs.hlc() || causality == (is_later ? Causality::before : Causality::after)) {
      continue;
    }
    ++compared;
    ASSERT_EQ(join(mine.view(), theirs.view()).winner, v1_2_winner(mine.view(), theirs.view()));
  }
  EXPECT_GT(compared, 1000);
}

INSTANTIATE_TEST_SUITE_P(Seeds, AnyThree, ::testing::Range(1U, 6U));

// ---- v1.2's rule

TEST(WinnerOfV12, ClockThenStampThenNode) {
  const auto state = [](const Counts& clock, std::int64_t ms, const char* node) {
    return with([&](Values& v) {
      v.clock = clock;
      v.hlc = {ms, 0};
      v.node_id = node;
    });
  };
  const auto mine_wins = [](const Values& mine, const Values& theirs) {
    const Entry left = mine.entry();
    const Entry right = theirs.entry();
    return v1_2_winner(left.view(), right.view()) == Winner::mine;
  };
  EXPECT_TRUE(mine_wins(state({{"a", 2}}, 1, "a"), state({{"a", 1}}, 9, "z")));
  EXPECT_FALSE(mine_wins(state({{"a", 1}}, 9, "z"), state({{"a", 2}}, 1, "a")));
  EXPECT_TRUE(mine_wins(state({{"a", 1}}, 9, "a"), state({{"b", 1}}, 1, "z")));
  EXPECT_FALSE(mine_wins(state({}, 1, "z"), state({}, 9, "a")));
  EXPECT_TRUE(mine_wins(state({}, 1, "b"), state({}, 1, "a")));
  EXPECT_FALSE(mine_wins(state({}, 1, "a"), state({}, 1, "b")));
  EXPECT_FALSE(mine_wins(Values(), Values())) << "identical stamps: the other one";
}

// ---- what is hashed; the numbers are computed with Python's struct and hashlib as the document says

TEST(ContentDigest, IsOfTheDocumentedBytes) {
  const Entry entry = Values().entry();
  EXPECT_EQ(hex(content_digest(entry.view())), "575bbcecf7f09a2284af3eba93dc901c867fe6d79206412a12640eca3830ec2c");
  EXPECT_EQ(fingerprint(entry.view()), 0x751430d7eb4312feU);
  const Entry other = with([](Values& v) {
                        v.registered_at = {-1, -3600};
                        v.last_heartbeat = {0, 19800};
                        v.version = std::numeric_limits<std::int64_t>::max();
                        v.signature = "";
                        v.public_key = "k";
                        v.status = Status::tombstone;
                        v.clock = {{"\xc3\xa9", 2}, {"b", 3}, {"", 1}};
                        v.capabilities = {};
                      }).entry();
  EXPECT_EQ(hex(content_digest(other.view())), "c9f12fcf284e1503697bc9831f9b0d05b60546ce14a93bd8029720bf4c2c07a2");
  EXPECT_EQ(fingerprint(other.view()), 0x49281c788fa597c7U);
}

TEST(ContentDigest, LeavesOutWhatHeartbeatsAndSigningChange) {
  const Entry base = Values().entry();
  const std::vector<std::function<void(Values&)>> changes{[](Values& v) { v.last_heartbeat.us += 1; },
                                                          [](Values& v) { v.last_heartbeat.offset_s = 1; },
                                                          [](Values& v) { v.version = 2; },
                                                          [](Values& v) { v.signature = ""; },
                                                          [](Values& v) { v.public_key = ""; },
                                                          [](Values& v) { v.signature_v2 = ""; }};
  for (const auto& change : changes) {
    const Entry changed = with(change).entry();
    EXPECT_EQ(content_digest(changed.view()), content_digest(base.view()));
    EXPECT_NE(fingerprint(changed.view()), fingerprint(base.view()));
  }
}

TEST(Fingerprint, OfDifferentStatesDiffer) {
  for (const unsigned seed : {1U, 2U}) {
    SCOPED_TRACE(::testing::Message() << "seed " << seed);
    RandomValues random(seed);
    for (int step = 0; step < 2000; ++step) {
      const Values a = random.values();
      const Values b = random.values();
      ASSERT_EQ(fingerprint(a.entry().view()) == fingerprint(b.entry().view()), a == b);
    }
  }
}

}  // namespace
}  // namespace peercore::crdt
