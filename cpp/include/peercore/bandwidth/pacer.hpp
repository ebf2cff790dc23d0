#pragma once

#include <cstddef>
#include <limits>

#include "peercore/base/clock.hpp"

namespace peercore::bandwidth {

inline constexpr double kUnlimited = std::numeric_limits<double>::infinity();

/// Spaces sends so that they average a rate in bytes a second. Not thread-safe.
///
/// A send of any size may go when it is due, and is paid for afterwards. A sender that is late catches up, but an idle
/// one saves nothing, so no burst exceeds `kCatchUp` at the rate.
class Pacer {
 public:
  static constexpr Seconds kCatchUp{0.1};

  /// `rate` is above 0. What is still owed is paid at the new rate.
  void set_rate(double rate, Seconds now) noexcept;
  [[nodiscard]] double rate() const noexcept { return rate_; }
  [[nodiscard]] bool is_limited() const noexcept { return rate_ != kUnlimited; }

  [[nodiscard]] bool is_due(Seconds now) const noexcept { return paid_at_ <= now + kEarly; }
  [[nodiscard]] Seconds next_time() const noexcept { return paid_at_; }
  void charge(std::size_t bytes, Seconds now) noexcept;
  /// The bytes to send at once, so that whatever comes next waits only a few milliseconds.
  [[nodiscard]] std::size_t quantum() const noexcept;

 private:
  static constexpr Seconds kEarly{0.001};  // a shorter wait is not worth a timer

  double rate_ = kUnlimited;
  Seconds paid_at_ = Seconds::min();
};

}  // namespace peercore::bandwidth
