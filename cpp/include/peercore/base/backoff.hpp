#pragma once

#include <algorithm>
#include <cmath>
#include <cstdint>

#include "peercore/base/clock.hpp"

namespace peercore {

/// Exponential back-off: `initial`, doubled for each of `retries`, and at most `max`. No count overflows; a negative
/// one halves. Jitter is the caller's, because v1.2's services each draw it in their own way.
[[nodiscard]] inline Seconds backoff_delay(std::int64_t retries, Seconds initial, Seconds max) noexcept {
  constexpr std::int64_t kMaxExponent = 1000;  // 2^1000 is a finite double
  return std::min(initial * std::ldexp(1.0, static_cast<int>(std::clamp(retries, -kMaxExponent, kMaxExponent))), max);
}

}  // namespace peercore
