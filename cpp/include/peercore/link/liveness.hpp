#pragma once

#include <cstdint>
#include <optional>

#include "peercore/base/clock.hpp"

namespace peercore::link {

/// Keep-alive and round-trip time. Pings after `keep_alive` of silence and times out if nothing at all arrives. A busy
/// peer is pinged at the same interval, only to measure. Not thread-safe.
class Liveness {
 public:
  Liveness(Seconds keep_alive, Seconds answer_within, Seconds now) noexcept
      : keep_alive_(keep_alive), answer_within_(answer_within), received_at_(now), measured_at_(now) {}

  void on_received(Seconds now) noexcept {
    received_at_ = now;
    probed_at_.reset();
    if (now >= measured_at_ + keep_alive_) {
      measure(now);
    }
  }
  /// Schedules a ping without a timeout.
  void measure(Seconds now) noexcept {
    ping_due_ = true;
    measured_at_ = now;
  }
  /// Schedules a ping with a timeout.
  void probe(Seconds now) noexcept;
  void on_time(Seconds now) noexcept;
  [[nodiscard]] bool is_probing() const noexcept { return probed_at_.has_value(); }
  [[nodiscard]] bool is_silent(Seconds now) const noexcept { return probed_at_ && now >= *probed_at_ + answer_within_; }
  [[nodiscard]] Seconds next_time() const noexcept {
    return probed_at_ ? *probed_at_ + answer_within_ : received_at_ + keep_alive_;
  }

  [[nodiscard]] bool ping_due() const noexcept { return ping_due_; }
  /// Call when the ping is written; returns its number.
  [[nodiscard]] std::uint64_t ping(Seconds now) noexcept;
  /// The number for a ping that is not timed here.
  [[nodiscard]] std::uint64_t next_number() noexcept { return ++number_; }
  /// Only a pong from the latest `ping` on counts.
  void on_pong(std::uint64_t number, Seconds now) noexcept;

  [[nodiscard]] std::optional<Seconds> round_trip() const noexcept { return round_trip_; }
  [[nodiscard]] Seconds received_at() const noexcept { return received_at_; }

 private:
  Seconds keep_alive_;
  Seconds answer_within_;
  Seconds received_at_;
  Seconds measured_at_;
  std::optional<Seconds> probed_at_;  ///< reset by any received data
  bool ping_due_ = false;
  std::uint64_t number_ = 0;
  std::uint64_t timed_ = 0;  ///< the number of the latest `ping`
  std::optional<Seconds> ping_at_;
  std::optional<Seconds> round_trip_;
};

}  // namespace peercore::link
