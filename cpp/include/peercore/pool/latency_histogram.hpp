#pragma once

#include <array>
#include <cstddef>
#include <cstdint>

#include "peercore/base/clock.hpp"

namespace peercore::pool {

/// Counts durations in buckets whose upper bounds double from 64 us to 67 s. A bound belongs to its bucket, as with
/// Prometheus's `le`. Not thread-safe.
class LatencyHistogram {
 public:
  static constexpr std::size_t kBuckets = 21;

  [[nodiscard]] static constexpr Seconds upper_bound(std::size_t bucket) noexcept {
    return Seconds{static_cast<double>(std::uint64_t{64} << bucket) * 1e-6};
  }

  /// A negative duration or NaN counts as 0.
  void record(Seconds duration) noexcept;

  [[nodiscard]] std::uint64_t count() const noexcept { return count_; }
  [[nodiscard]] Seconds sum() const noexcept { return sum_; }
  /// How many were at most `upper_bound(bucket)`.
  [[nodiscard]] std::uint64_t count_up_to(std::size_t bucket) const noexcept { return cumulative_[bucket]; }

 private:
  std::array<std::uint64_t, kBuckets> cumulative_{};
  std::uint64_t count_ = 0;
  Seconds sum_{0.0};
};

}  // namespace peercore::pool
