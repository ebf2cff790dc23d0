#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "peercore/base/clock.hpp"
#include "peercore/base/key_table.hpp"

namespace peercore::routing {

/// How busy each peer is, and which candidate an anycast tries next.
///
/// A peer's load is its running sends plus its recent failures. Failures count because a peer that fails at once is
/// never busy, and would attract every message. Peers that rank equally take turns. Times are one clock's, any epoch.
/// Not thread-safe.
class PeerScores {
 public:
  /// Maximum number of peers; the least recently used go first.
  static constexpr std::size_t kMaxPeers = 10'000;
  /// A failure counts for this long, plus twice the duration of its send. A peer that hangs is thus tried rarely.
  static constexpr Seconds kFailureCounts{5.0};
  /// That time is rounded up to a multiple of this, so that memory does not grow with the rate of failures.
  static constexpr Seconds kExpiryStep{0.125};

  /// A send is running from `began` until `ended`.
  void began(const KeyView& peer);
  void ended(const KeyView& peer) noexcept;
  void failed(const KeyView& peer, Seconds now, Seconds took);

  enum class Ranking : std::uint8_t {
    load,            ///< for a sender that can reach every candidate
    failures_first,  ///< the fewest failures, then known peers, then the fewest running sends
  };
  struct Candidate {
    KeyView id;
    bool is_known = true;  ///< false: only the registry has its address
  };
  /// Returns the position of the best of `candidates`, which must not be empty. That peer has then had its turn.
  [[nodiscard]] std::size_t choose(std::span<const Candidate> candidates, Ranking ranking, Seconds now);
  /// Whether the peer has neither a running send nor a recent failure.
  [[nodiscard]] bool is_idle(const KeyView& peer, Seconds now);

 private:
  struct Failures {
    Seconds expiry;
    std::uint64_t count;
  };
  struct Score {
    std::uint64_t running = 0;
    std::uint64_t last_turn = 0;     ///< 0: never chosen
    std::uint64_t failures = 0;      ///< the sum of the counts in `expiries`
    std::vector<Failures> expiries;  ///< the earliest first

    void drop_expired(Seconds now) noexcept;
  };

  [[nodiscard]] Score& score_of(const KeyView& peer);

  KeyTable<Score> table_;
  std::uint64_t turns_ = 0;
};

}  // namespace peercore::routing
