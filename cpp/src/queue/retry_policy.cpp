#include "peercore/queue/retry_policy.hpp"

#include <algorithm>
#include <cmath>

namespace peercore::queue {
namespace {

// Whatever is not a number above zero counts as zero.
double positive(double value) noexcept { return value > 0.0 ? value : 0.0; }

// v1.2's `retry_count >= max_retries - 1`, without overflow. NULL and text, on which v1.2 fails, are the default.
bool is_last_attempt(std::int64_t retry_count, const Scalar* max_retries) noexcept {
  if (const auto* real = std::get_if<double>(max_retries)) {
    return static_cast<double>(retry_count) >= *real - 1;
  }
  const auto* integer = std::get_if<std::int64_t>(max_retries);
  const std::int64_t most = integer != nullptr ? *integer : kDefaultMaxRetries;
  return retry_count >= most || retry_count == most - 1;
}

}  // namespace

std::chrono::microseconds RetryPolicy::delay(std::int64_t retry_count, double chance) const noexcept {
  // 2^9 is beyond the longest delay; below zero, which a foreign row may hold, v1.2 halves.
  constexpr std::int64_t kBeyondLongest = 9;
  constexpr std::int64_t kBelowMicrosecond = -30;
  constexpr double kMicroseconds = 1e6;
  const auto exponent = static_cast<int>(std::clamp(retry_count, kBelowMicrosecond, kBeyondLongest));
  const double seconds = std::min(std::ldexp(1.0, exponent), static_cast<double>(kLongestDelay.count()));
  const double share = std::min(positive(jitter), 1.0) * std::min(positive(chance), 1.0);
  return std::chrono::microseconds{std::llround(seconds * kMicroseconds)} +
         std::chrono::microseconds{static_cast<std::int64_t>(seconds * kMicroseconds * share)};
}

std::optional<Instant> RetryPolicy::next_attempt(std::int64_t retry_count, const std::optional<Scalar>& max_retries,
                                                 Instant now, double chance) const noexcept {
  if (is_last_attempt(retry_count, max_retries ? &*max_retries : nullptr)) {
    return std::nullopt;
  }
  return std::min(std::clamp(now, kEarliest, kLatest) + delay(retry_count, chance), kLatest);
}

}  // namespace peercore::queue
