#pragma once

#include <compare>
#include <cstdint>

namespace peercore::crdt {

/// A stamp of a hybrid logical clock: milliseconds since the Unix epoch, then a counter for events in one millisecond.
/// (Kulkarni et al., "Logical Physical Clocks", 2014.)
struct Hlc {
  std::int64_t ms = 0;
  std::int64_t counter = 0;

  friend auto operator<=>(const Hlc&, const Hlc&) = default;  // NOLINT(modernize-use-nullptr): false alarm
};

/// A node's hybrid logical clock. Its stamps only grow, whatever the wall clock does. Not thread-safe; time is an
/// argument.
///
/// Differs from v1.2: a remote stamp is merged when it arrives unless it is ahead of the wall clock by more
/// than a bound, and a counter that is used up moves on to the next millisecond in place of overflowing.
class HybridClock {
 public:
  /// Stamp of an event of this node at `now_ms`.
  Hlc tick(std::int64_t now_ms) noexcept;

  /// Takes in a stamp that arrived, so that the next `tick` is after it. False, and nothing changes, when it is more
  /// than `max_drift_ms` ahead of `now_ms`.
  bool merge(const Hlc& remote, std::int64_t now_ms, std::int64_t max_drift_ms) noexcept;

  /// v1.2's `_merge_hlc`: adopts what is ahead with its counter + 1, else counts on. No bound.
  Hlc merge_v1_2(const Hlc& remote) noexcept;

  [[nodiscard]] const Hlc& last() const noexcept { return last_; }
  void set(const Hlc& stamp) noexcept { last_ = stamp; }

 private:
  Hlc last_;
};

}  // namespace peercore::crdt
