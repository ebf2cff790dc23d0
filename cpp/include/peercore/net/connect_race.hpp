#pragma once

#include <cstddef>
#include <optional>
#include <vector>

#include "peercore/base/clock.hpp"

namespace peercore::net {

/// Happy Eyeballs version 2 (RFC 8305 section 5), without I/O. The next attempt starts after `attempt_delay`, or at
/// once on a failure; the first connection wins. There is no resolution delay, since getaddrinfo returns both families
/// at once. Not thread-safe.
class ConnectRace {
 public:
  /// What RFC 8305 section 8 recommends.
  static constexpr Seconds kAttemptDelay{0.250};

  struct Step {
    std::optional<std::size_t> start;  ///< begin this attempt
    bool failed = false;               ///< every attempt has failed
  };

  explicit ConnectRace(std::size_t addresses, Seconds attempt_delay = kAttemptDelay)
      : attempts_(addresses, Attempt::waiting), attempt_delay_(attempt_delay) {}

  [[nodiscard]] Step begin(Seconds now);
  [[nodiscard]] Step on_failed(std::size_t attempt, Seconds now);
  /// The caller cancels the other attempts.
  void on_connected(std::size_t attempt);
  /// Does nothing before `next_start`.
  [[nodiscard]] Step on_time(Seconds now);

  /// When to call `on_time`; nullopt if no attempt is waiting.
  [[nodiscard]] std::optional<Seconds> next_start() const noexcept { return next_start_; }
  [[nodiscard]] bool is_running(std::size_t attempt) const noexcept {
    return attempt < attempts_.size() && attempts_[attempt] == Attempt::running;
  }
  [[nodiscard]] std::optional<std::size_t> winner() const noexcept { return winner_; }

 private:
  enum class Attempt : unsigned char { waiting, running, failed };

  [[nodiscard]] Step start_next(Seconds now);

  std::vector<Attempt> attempts_;
  Seconds attempt_delay_;
  std::size_t next_ = 0;
  std::size_t running_ = 0;
  std::optional<Seconds> next_start_;
  std::optional<std::size_t> winner_;
};

}  // namespace peercore::net
