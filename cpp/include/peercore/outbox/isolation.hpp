#pragma once

#include <algorithm>
#include <cstdint>
#include <optional>

#include "peercore/outbox/lease.hpp"

namespace peercore::outbox {

/// What to do with the message that is next in the round robin.
enum class Decision : std::uint8_t {
  send,
  halt,  ///< start nothing for now
  skip,  ///< go on with the other recipients
};

/// Finds the poison message among the suspects of a crash, without stopping delivery for long.
///
/// A crash is blamed on a suspect that is sent `alone`, which its lease in the store says too. The surest way to blame
/// the right one is to *halt* all other sends while it is in flight. But suspects are often messages to stalled peers,
/// so one halt of 10 s has to serve all of them. After the halt:
///
/// - First-time suspects are sent with everything else, and are not blamed. Most crashes have another cause.
/// - Repeat suspects take turns of up to 10 s, while other messages are sent as usual. A suspect that outlasts its turn
///   is *cleared*: it stays in flight, and is no longer `alone`.
///
/// Each isolated send costs two commits that nothing else shares, and a worker that prefetched leaves several suspects
/// for each slot. So even during the halt, only a limited number of first-time suspects are isolated. If the poison
/// message is among the others, it crashes the process once more, and is then a repeat suspect.
///
/// `Schedule` calls `decide` before a send, and reports its start and its end. Times are on the store's clock.
class Isolation {
 public:
  /// The length of a halt, and of a repeat suspect's turn.
  static constexpr Seconds kMaxAlone{10.0};
  /// A suspect that comes this long after the previous one is taken to be from another crash, and gets a new halt.
  static constexpr Seconds kRecoveryGap{60.0};
  /// A halt isolates one first-time suspect for each slot, but at least this many.
  static constexpr Count kMinIsolated = 16;

  explicit Isolation(Count concurrency) noexcept : max_isolated_(std::max(concurrency, kMinIsolated)) {}

  /// Decides about a waiting lease. `last_start` is when the latest send began, or empty if none is in flight.
  [[nodiscard]] Decision decide(Lease& lease, Seconds now, std::optional<Seconds> last_start) noexcept;
  /// Notes that a suspect is being sent. Returns the earlier suspect that this clears, or null.
  [[nodiscard]] Lease* started(Lease& suspect, Seconds now) noexcept;
  void finished(const Lease& lease) noexcept;

 private:
  [[nodiscard]] bool is_turn_taken(Seconds now) const noexcept;

  Lease* isolated_ = nullptr;  ///< the suspect that is in flight alone
  std::optional<Seconds> isolated_at_;
  std::optional<Seconds> halt_began_;
  std::optional<Seconds> last_suspect_at_;
  Count max_isolated_;
  Count isolated_count_ = 0;  ///< the first-time suspects that the latest halt has isolated
};

}  // namespace peercore::outbox
