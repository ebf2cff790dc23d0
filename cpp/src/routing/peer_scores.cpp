#include "peercore/routing/peer_scores.hpp"

#include <algorithm>
#include <numeric>
#include <tuple>

namespace peercore::routing {

void PeerScores::arrived(const KeyView& peer, Seconds now, std::optional<Seconds> took) {
  if (!took && table_.find(peer) == table_.kNone) {
    return;  // no failure to take off and no time to note: nothing worth a place in the table
  }
  Score& score = score_of(peer);
  const std::uint32_t failures = recent_failures(score, now);
  score.failures = failures > 0 ? failures - 1 : 0;
  if (took) {
    const double seconds = std::max(took->count(), 0.0);
    score.latency_s = score.latency_s == 0.0 ? seconds : score.latency_s + kNewest * (seconds - score.latency_s);
  }
}

void PeerScores::failed(const KeyView& peer, Seconds now) {
  Score& score = score_of(peer);
  score.failures = recent_failures(score, now) + 1;
  score.last_failure = now.count();
}

std::vector<std::uint32_t> PeerScores::ranked(std::span<const Candidate> candidates, Seconds now) const {
  std::vector<std::tuple<std::uint32_t, bool, double>> ranks;
  ranks.reserve(candidates.size());
  for (const Candidate& candidate : candidates) {
    const auto slot = table_.find(candidate.id);
    const Score score = slot != table_.kNone ? table_.value(slot) : Score{};
    ranks.emplace_back(recent_failures(score, now), !candidate.reachable, score.latency_s);
  }
  std::vector<std::uint32_t> order(candidates.size());
  std::iota(order.begin(), order.end(), 0U);
  std::stable_sort(order.begin(), order.end(),
                   [&ranks](std::uint32_t a, std::uint32_t b) { return ranks[a] < ranks[b]; });
  return order;
}

std::uint32_t PeerScores::recent_failures(const Score& score, Seconds now) noexcept {
  return now.count() - score.last_failure < kFailureCounts.count() ? score.failures : 0;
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
