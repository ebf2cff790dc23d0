#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "peercore/base/clock.hpp"
#include "peercore/base/key_table.hpp"

namespace peercore::routing {

/// How recent sends to each peer went, and the order in which to try anycast candidates.
///
/// Those with the fewest recent failures first, then reachable ones, then the quickest, then in the order given. A peer
/// that was never timed counts as quick, so that each gets its chance. Times are one clock's, any epoch. Not
/// thread-safe.
class PeerScores {
 public:
  /// Maximum number of peers; the least recently used go first.
  static constexpr std::size_t kMaxPeers = 10'000;
  /// How long a failure counts. Each successful send cancels one.
  static constexpr Seconds kFailureCounts{60.0};
  /// Weight of the newest sample in the latency average, as in TCP (RFC 6298).
  static constexpr double kNewest = 0.125;

  void arrived(const KeyView& peer, Seconds now, std::optional<Seconds> took);
  void failed(const KeyView& peer, Seconds now);

  struct Candidate {
    KeyView id;
    bool reachable = true;  ///< false: only the registry has its address
  };
  /// Positions in `candidates`, the best first.
  [[nodiscard]] std::vector<std::uint32_t> ranked(std::span<const Candidate> candidates, Seconds now) const;

  /// If true, an immediate success changes nothing and need not be recorded.
  [[nodiscard]] bool empty() const noexcept { return table_.size() == 0; }

 private:
  struct Score {
    double latency_s = 0.0;
    double last_failure = 0.0;
    std::uint32_t failures = 0;
  };

  [[nodiscard]] static std::uint32_t recent_failures(const Score& score, Seconds now) noexcept;
  [[nodiscard]] Score& score_of(const KeyView& peer);

  KeyTable<Score> table_;
};

}  // namespace peercore::routing
