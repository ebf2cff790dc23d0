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
/// The distributed registry stamps its changes with it. It differs from the clock of v1.2's registry in two ways. A
/// remote stamp is merged on arrival, unless it is too far ahead of the wall clock. And a counter at the maximum of
/// int64, which a remote stamp can bring, restarts at 0 in the next millisecond instead of overflowing.
class HybridClock {
 public:
  /// Stamp of an event of this node at `now_ms`.
  Hlc tick(std::int64_t now_ms) noexcept;

  /// Takes in a stamp that arrived, so that the next `tick` is after it. False, and nothing changes, when it is more
  /// than `max_drift_ms` ahead of `now_ms`.
  bool merge(const Hlc& remote, std::int64_t now_ms, std::int64_t max_drift_ms) noexcept;

  /// Advances to the stamp just after the later of `last()` and `remote`, and returns it. It accepts any drift, so use
  /// `merge` for stamps from peers. The registry calls this for v1.2's method `_merge_hlc`, and to give an entry of its
  /// own a newer stamp before signing it again.
  Hlc merge_v1_2(const Hlc& remote) noexcept;

  [[nodiscard]] const Hlc& last() const noexcept { return last_; }
  /// Overwrites the clock, for a reset or an assignment from Python. This is the only call that can move it back.
  void set(const Hlc& stamp) noexcept { last_ = stamp; }

 private:
  Hlc last_;
};

}  // namespace peercore::crdt
