#pragma once

#include <chrono>
#include <optional>

namespace peercore::storage {

/// Decides how long a writer leaves the file alone after a transaction, so that writers in other processes get the
/// lock.
///
/// SQLite has no wait queue for its locks: a waiter polls until its timeout. A v1.2 process (the busy timeout of
/// Python's sqlite3) polls every 100 ms at the most, for 5 s. A writer that begins its next transaction right after the
/// last one leaves so little of the time that such a process may never get the lock. So:
///
///  - while others have written lately, the file is free after each transaction for as long as that one held it;
///  - others that never got through cannot be seen. A file that was held nearly all the time is left alone for one
///    whole poll, once in each busy timeout.
///
/// Not thread-safe. Time is passed in.
class LockFairness {
 public:
  using TimePoint = std::chrono::steady_clock::time_point;
  using Duration = std::chrono::steady_clock::duration;

  /// A transaction held the file from `began` to `ended`; `others` tells whether anyone else wrote before it, or made
  /// it wait. Returns for how long from `ended` on the file is to be left alone.
  [[nodiscard]] Duration held(TimePoint began, TimePoint ended, bool others) noexcept;

  /// How long others count as still there.
  static constexpr std::chrono::milliseconds kRemembered{1000};
  /// The longest pause between two transactions while others write.
  static constexpr std::chrono::milliseconds kMaxPause{25};
  /// SQLite's longest pause between two polls of a lock is 100 ms.
  static constexpr std::chrono::milliseconds kWholePoll{105};
  /// v1.2 gives up after 5 s.
  static constexpr std::chrono::milliseconds kV12BusyTimeout{4500};
  /// Percentage of the time from which on a file counts as held nearly all the time. Below it a poller that polls fifty
  /// times succeeds.
  static constexpr int kNearlyAll = 75;

 private:
  std::optional<TimePoint> others_seen_;
  TimePoint since_{};  ///< begin of the time that is watched
  TimePoint last_end_{};
  Duration held_{};  ///< since then
};

}  // namespace peercore::storage
