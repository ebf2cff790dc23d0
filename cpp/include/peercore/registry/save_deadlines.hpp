#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <limits>
#include <optional>

namespace peercore::registry {

/// When the unsaved heartbeats of a ServiceRegistry have to be in its file.
///
/// A save rewrites the whole file, so a large registry collects heartbeats for a while. Each heartbeat has a deadline,
/// and the earliest one decides. Heartbeats are identified by the numbers of their records in the ChangeLog, because a
/// save by another worker covers the records up to some number.
///
/// Not thread-safe. Times are microseconds on the registry's wall clock.
class SaveDeadlines {
 public:
  using Number = std::uint64_t;

  /// The number for a heartbeat whose deadline only `clear` ends.
  static constexpr Number kUntilCleared = std::numeric_limits<Number>::max();

  /// Returns how long a heartbeat may wait for its save, given the time since the agent's previous heartbeat. For an
  /// agent's first heartbeat, `gap_us` is the time since its registration.
  ///
  /// Half the gap is safe for a reader of the file whose timeout suits the agent's own interval. The wait also ends
  /// before the previous heartbeat reaches the default timeout of queries.
  [[nodiscard]] static std::int64_t max_wait_us(std::int64_t gap_us, bool is_first) noexcept;

  /// Adds the deadline of a heartbeat that was sent at `now_us`.
  void add(Number number, std::int64_t due_us, std::int64_t now_us);
  /// Adds a heartbeat and returns true if the latest deadline has passed, in which case its own does not matter.
  [[nodiscard]] bool add_if_overdue(Number number, std::int64_t now_us) noexcept;
  /// Drops the deadlines of the records up to the number `saved`.
  void drop_saved(Number saved) noexcept;
  [[nodiscard]] std::optional<std::int64_t> earliest() const noexcept;
  void clear() noexcept { deadlines_.clear(); }
  [[nodiscard]] std::size_t size() const noexcept { return deadlines_.size(); }

 private:
  struct Deadline {
    Number number;  ///< of the last heartbeat that it stands for
    std::int64_t due_us;
  };

  /// Ascending in both fields. Close deadlines are combined, and so are passed ones, which bounds the size.
  std::deque<Deadline> deadlines_;
};

}  // namespace peercore::registry
