#pragma once

#include <array>
#include <cstddef>
#include <cstdint>

namespace peercore::bandwidth {

enum class Priority : std::uint8_t {
  critical,
  high,
  normal,
  low,
  background,
};
inline constexpr std::size_t kPriorities = 5;

/// A set of priorities, one bit each.
using Priorities = unsigned;
[[nodiscard]] constexpr Priorities bit_of(Priority priority) noexcept { return 1U << static_cast<unsigned>(priority); }

/// Chooses the priority that sends next, by start-time fair queuing: under load each gets twice the bytes of the next.
/// Critical traffic that has used less than its share goes first, for up to `kCriticalBurst` bytes. Not thread-safe.
class PriorityScheduler {
 public:
  static constexpr double kCriticalBurst = 64 << 10;

  /// `ready` is not empty.
  [[nodiscard]] Priority next(Priorities ready) const noexcept;
  void charge(Priority priority, std::size_t bytes) noexcept;

 private:
  [[nodiscard]] double start_of(std::size_t index) const noexcept;

  double virtual_time_ = kCriticalBurst;  ///< counts critical bytes
  std::array<double, kPriorities> finish_{};
};

}  // namespace peercore::bandwidth
