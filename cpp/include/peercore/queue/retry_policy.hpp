#pragma once

#include <chrono>
#include <cstdint>
#include <optional>

#include "peercore/queue/message.hpp"
#include "peercore/queue/timestamp.hpp"

namespace peercore::queue {

/// v1.2's `max_retries` of a row that holds none.
inline constexpr std::int64_t kDefaultMaxRetries = 5;

/// Whether the next failure is final: v1.2's `retry_count >= max_retries - 1`, without overflow. Null and text, on
/// which v1.2 fails, count as the default.
[[nodiscard]] bool is_last_attempt(std::int64_t retry_count, const Scalar* max_retries) noexcept;

/// What follows a failed attempt to deliver. Pure arithmetic.
struct RetryPolicy {
  /// The maximum delay before jitter, as in v1.2.
  static constexpr std::chrono::seconds kMaxDelay{300};

  /// Up to this share is added to a delay, so that messages which failed together do not come back together
  ///. Never earlier than v1.2 would have.
  double jitter = 0.1;

  /// min(300, 2^retry_count) seconds, and `chance` (0 to 1) of the jitter on top.
  [[nodiscard]] std::chrono::microseconds delay(std::int64_t retry_count, double chance) const noexcept;

  /// When to try again after a failure of a message that had failed `retry_count` times before; nothing when that was
  /// the last time: `max_retries` counts failures until then, so 0 and 1 both give up at once.
  [[nodiscard]] std::optional<Instant> next_attempt(std::int64_t retry_count, const std::optional<Scalar>& max_retries,
                                                    Instant now, double chance) const noexcept;
};

}  // namespace peercore::queue
