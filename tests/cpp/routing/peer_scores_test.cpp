#include "peercore/routing/peer_scores.hpp"

#include <string>
#include <vector>

#include "base/test_keys.hpp"
#include "gtest/gtest.h"

namespace peercore::routing {
namespace {

using test::key_of;
using test::numbered;
using Ranking = PeerScores::Ranking;

constexpr Seconds kNow{1000.0};
constexpr Seconds kAtOnce{0.0};

// The names that `count` choices give, while no send begins. A capital letter is a peer that is not known.
std::string choices(PeerScores& scores, const std::vector<std::string>& names, int count, Seconds now = kNow,
                    Ranking ranking = Ranking::load) {
  std::vector<PeerScores::Candidate> candidates;
  candidates.reserve(names.size());
  for (const std::string& name : names) {
    candidates.push_back({key_of(name), name[0] >= 'a'});
  }
  std::string chosen;
  for (int i = 0; i < count; ++i) {
    chosen += names[scores.choose(candidates, ranking, now)];
  }
  return chosen;
}

TEST(PeerScores, IdlePeersTakeTurnsWhetherKnownOrNot) {
  PeerScores scores;
  EXPECT_EQ(choices(scores, {"c", "A", "b"}, 5), "cAbcA");
  EXPECT_EQ(choices(scores, {"A", "c", "b", "d"}, 4), "dbcA");
}

TEST(PeerScores, LoadIsRunningSendsPlusFailures) {
  PeerScores scores;
  scores.began(key_of("a"));
  scores.began(key_of("a"));
  scores.failed(key_of("b"), kNow, kAtOnce);
  EXPECT_EQ(choices(scores, {"a", "b"}, 2), "bb");
  scores.began(key_of("b"));
  EXPECT_EQ(choices(scores, {"a", "b"}, 2), "ab");
  scores.ended(key_of("a"));
  EXPECT_EQ(choices(scores, {"a", "b"}, 2), "aa");
}

TEST(PeerScores, EachFailureCountsForFiveSecondsPlusTwiceItsDuration) {
  PeerScores scores;
  scores.began(key_of("b"));
  scores.failed(key_of("a"), kNow, Seconds{10.0});
  scores.failed(key_of("a"), kNow, kAtOnce);
  scores.failed(key_of("a"), kNow, kAtOnce);
  EXPECT_EQ(choices(scores, {"a", "b"}, 2, kNow + Seconds{4.9}), "bb");
  EXPECT_EQ(choices(scores, {"a", "b"}, 2, kNow + Seconds{5.0}), "ab");
  EXPECT_EQ(choices(scores, {"a", "b"}, 2, kNow + Seconds{24.9}), "ab");
  EXPECT_EQ(choices(scores, {"a", "b"}, 2, kNow + Seconds{25.0}), "aa");
}

TEST(PeerScores, FailuresThenKnownPeersThenRunningSends) {
  PeerScores scores;
  const auto two_choices = [&] { return choices(scores, {"X", "a", "b"}, 2, kNow, Ranking::failures_first); };
  EXPECT_EQ(two_choices(), "ab");
  scores.began(key_of("a"));
  scores.began(key_of("a"));
  EXPECT_EQ(two_choices(), "bb");
  scores.failed(key_of("b"), kNow, kAtOnce);
  EXPECT_EQ(two_choices(), "aa");
  scores.failed(key_of("a"), kNow, kAtOnce);
  EXPECT_EQ(two_choices(), "XX");
}

TEST(PeerScores, RemembersABoundedNumberOfPeers) {
  PeerScores scores;
  scores.began(key_of("first"));
  scores.failed(key_of("first"), kNow, kAtOnce);
  for (std::size_t i = 0; i < PeerScores::kMaxPeers; ++i) {
    scores.failed(key_of(numbered("peer-", i)), kNow, kAtOnce);
  }
  EXPECT_EQ(choices(scores, {"peer-1", "first"}, 1), "first");
  scores.ended(key_of("first"));  // its send began before it was dropped
  EXPECT_EQ(choices(scores, {"peer-1", "first"}, 1), "first");
}

}  // namespace
}  // namespace peercore::routing
