#include "peercore/queue/retry_policy.hpp"

#include <algorithm>
#include <cmath>

#include "peercore/base/backoff.hpp"

namespace peercore::queue {
namespace {

// Whatever is not a number above zero counts as zero.
double positive(double value) noexcept { return value > 0.0 ? value : 0.0; }

}  // namespace

bool is_last_attempt(std::int64_t retry_count, const Scalar* max_retries) noexcept {
  if (const auto* real = std::get_if<double>(max_retries)) {
    return static_cast<double>(retry_count) >= *real - 1;
  }
  const auto* integer = std::get_if<std::int64_t>(max_retries);
  const std::int64_t max = integer != nullptr ? *integer : kDefaultMaxRetries;
  return retry_count >= max || retry_count == max - 1;
}

std::chrono::microseconds RetryPolicy::delay(std::int64_t retry_count, double chance) const noexcept {
  constexpr double kMicroseconds = 1e6;
  // A foreign row may hold a negative count, for which v1.2 halves the delay too.
  const double seconds = backoff_delay(retry_count, Seconds{1}, kMaxDelay).count();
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
