#include "peercore/routing/peer_scores.hpp"

#include <string>
#include <vector>

#include "base/test_keys.hpp"
#include "gtest/gtest.h"

namespace peercore::routing {
namespace {

using test::key_of;
using test::numbered;

constexpr Seconds kNow{1000.0};
constexpr Seconds kMillisecond{0.001};

// The names in the order in which they would be tried; "-" before a name: not reachable.
std::string order_of(const PeerScores& scores, const std::vector<std::string>& names, Seconds now = kNow) {
  std::vector<PeerScores::Candidate> candidates;
  candidates.reserve(names.size());
  for (const std::string& name : names) {
    candidates.push_back({key_of(name), name[0] != '-'});
  }
  std::string order;
  for (const std::uint32_t place : scores.ranked(candidates, now)) {
    order += names[place];
  }
  return order;
}

TEST(PeerScores, KeepsTheOrderOfThoseItKnowsNothingAbout) {
  const PeerScores scores;
  EXPECT_TRUE(scores.empty());
  EXPECT_EQ(order_of(scores, {"c", "a", "b"}), "cab");
  EXPECT_EQ(order_of(scores, {}), "");
}

TEST(PeerScores, FewestFailuresThenReachableThenQuickest) {
  PeerScores scores;
  scores.arrived(key_of("a"), kNow, 9.0 * kMillisecond);
  scores.arrived(key_of("b"), kNow, 3.0 * kMillisecond);
  EXPECT_EQ(order_of(scores, {"a", "b"}), "ba");
  scores.failed(key_of("b"), kNow);
  EXPECT_EQ(order_of(scores, {"a", "b"}), "ab");
  EXPECT_EQ(order_of(scores, {"-x", "b"}), "-xb");
  EXPECT_EQ(order_of(scores, {"-x", "a"}), "a-x");
}

TEST(PeerScores, FailuresAreForgottenAndMadeGood) {
  PeerScores scores;
  scores.failed(key_of("a"), kNow);
  scores.failed(key_of("a"), kNow);
  scores.failed(key_of("b"), kNow);
  EXPECT_EQ(order_of(scores, {"a", "b", "c"}), "cba");
  scores.arrived(key_of("a"), kNow, {});
  scores.arrived(key_of("a"), kNow, {});
  EXPECT_EQ(order_of(scores, {"b", "a"}), "ab");
  EXPECT_EQ(order_of(scores, {"b", "c"}, kNow + PeerScores::kFailureCounts), "bc");
}

TEST(PeerScores, OneSlowAnswerDoesNotDecide) {
  PeerScores scores;
  for (int i = 0; i < 20; ++i) {
    scores.arrived(key_of("quick"), kNow, kMillisecond);
    scores.arrived(key_of("slow"), kNow, 5.0 * kMillisecond);
  }
  scores.arrived(key_of("quick"), kNow, 20.0 * kMillisecond);
  EXPECT_EQ(order_of(scores, {"slow", "quick"}), "quickslow");
}

TEST(PeerScores, APeerThatAnsweredAtOnceTakesNoPlace) {
  PeerScores scores;
  scores.arrived(key_of("a"), kNow, {});
  EXPECT_TRUE(scores.empty());
}

TEST(PeerScores, RemembersABoundedNumberOfPeers) {
  PeerScores scores;
  scores.failed(key_of("first"), kNow);
  for (std::size_t i = 0; i < PeerScores::kMaxPeers; ++i) {
    scores.failed(key_of(numbered("peer-", i)), kNow);
  }
  EXPECT_EQ(order_of(scores, {"peer-1", "first"}), "firstpeer-1");
}

}  // namespace
}  // namespace peercore::routing
