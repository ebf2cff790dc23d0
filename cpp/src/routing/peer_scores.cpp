#include "peercore/routing/peer_scores.hpp"

#include <algorithm>
#include <array>
#include <cmath>

#include "peercore/base/assert.hpp"

namespace peercore::routing {

void PeerScores::began(const KeyView& peer) { ++score_of(peer).running; }

void PeerScores::ended(const KeyView& peer) noexcept {
  // A full table may have dropped the peer since its send began.
  if (const auto slot = table_.find(peer); slot != table_.kNone && table_.value(slot).running > 0) {
    --table_.value(slot).running;
  }
}

void PeerScores::failed(const KeyView& peer, Seconds now, Seconds took) {
  Score& score = score_of(peer);
  score.drop_expired(now);
  const Seconds expiry = kExpiryStep * std::ceil((now + kFailureCounts + 2.0 * took) / kExpiryStep);
  auto place = std::lower_bound(score.expiries.begin(), score.expiries.end(), expiry,
                                [](const Failures& each, Seconds time) { return each.expiry < time; });
  if (place == score.expiries.end() || place->expiry != expiry) {
    place = score.expiries.insert(place, {expiry, 0});
  }
  ++place->count;
  ++score.failures;
}

std::size_t PeerScores::choose(std::span<const Candidate> candidates, Ranking ranking, Seconds now) {
  PEERCORE_ASSERT(!candidates.empty());
  using Rank = std::array<std::uint64_t, 4>;  // the lowest is the best
  Score unused;
  const auto rank_of = [&](const Candidate& candidate) {
    const auto slot = table_.find(candidate.id);
    Score& score = slot != table_.kNone ? table_.value(slot) : unused;
    score.drop_expired(now);
    return ranking == Ranking::load
               ? Rank{score.running + score.failures, score.last_turn}
               : Rank{score.failures, candidate.is_known ? 0U : 1U, score.running, score.last_turn};
  };
  for (const Candidate& candidate : candidates) {  // with many agents, each lookup would wait for memory in turn
    table_.prefetch(candidate.id.hash);
  }
  std::size_t best = 0;
  Rank best_rank = rank_of(candidates[0]);
  for (std::size_t i = 1; i < candidates.size(); ++i) {
    if (const Rank rank = rank_of(candidates[i]); rank < best_rank) {
      best = i;
      best_rank = rank;
    }
  }
  score_of(candidates[best].id).last_turn = ++turns_;
  return best;
}

bool PeerScores::is_idle(const KeyView& peer, Seconds now) {
  const auto slot = table_.find(peer);
  if (slot == table_.kNone) {
    return true;
  }
  Score& score = table_.value(slot);
  score.drop_expired(now);
  return score.running == 0 && score.failures == 0;
}

void PeerScores::Score::drop_expired(Seconds now) noexcept {
  auto kept = expiries.begin();
  for (; kept != expiries.end() && kept->expiry <= now; ++kept) {
    failures -= kept->count;
  }
  expiries.erase(expiries.begin(), kept);
}

PeerScores::Score& PeerScores::score_of(const KeyView& peer) {
  auto slot = table_.find(peer);
  if (slot == table_.kNone) {
    if (table_.size() >= kMaxPeers) {
      table_.erase(table_.least_recent());
    }
    slot = table_.insert(peer);
  }
  table_.touch(slot);
  return table_.value(slot);
}

}  // namespace peercore::routing
