#pragma once

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>

#include "peercore/base/clock.hpp"

namespace peercore::bandwidth {

/// The minimum of the last five to ten minutes, as LEDBAT keeps its base delay (RFC 6817). Not thread-safe.
class BaseDelay {
 public:
  /// Returns how far `delay` is above the minimum.
  Seconds add(Seconds delay, Seconds now) noexcept;
  [[nodiscard]] Seconds value() const noexcept { return std::min(current_, previous_); }

 private:
  Seconds current_ = Seconds::max();
  Seconds previous_ = Seconds::max();
  Seconds began_at_ = Seconds::min();
};

/// Estimates a path's delays from the responses to probes. Not thread-safe.
class DelayEstimator {
 public:
  /// `one_way`: the time of arrival on the peer's clock, less the time of sending on ours, if the peer tells.
  /// Returns this sample's wait in queues on the way to the peer.
  Seconds add(Seconds round_trip, std::optional<Seconds> one_way, Seconds now) noexcept;

  /// An upper bound of the base, from before there was any data.
  void add_handshake(Seconds round_trip, Seconds now) noexcept { base_round_trip_.add(round_trip, now); }

  /// Smoothed as in TCP (RFC 6298).
  [[nodiscard]] std::optional<Seconds> round_trip() const noexcept { return round_trip_; }
  /// With empty queues; `Seconds::max()` before the first sample.
  [[nodiscard]] Seconds base_round_trip() const noexcept { return base_round_trip_.value(); }
  /// The wait in queues on the way to the peer: the least of the last samples, since a busy host delays single ones.
  [[nodiscard]] Seconds queue_delay() const noexcept { return *std::min_element(recent_.begin(), recent_.end()); }

 private:
  BaseDelay base_round_trip_;
  BaseDelay base_one_way_;
  BaseDelay base_way_back_;
  std::optional<Seconds> round_trip_;
  std::array<Seconds, 3> recent_{};
  std::size_t samples_ = 0;
};

/// Estimates a path's rate, in bytes a second, from what it delivers. Only a loaded path shows its rate; otherwise the
/// estimate can only rise. Not thread-safe.
class RateEstimator {
 public:
  /// Whether bytes are in flight or waiting for their turn.
  void set_busy(bool busy, Seconds now) noexcept;
  /// What delivered bytes have met.
  enum class Strain : std::uint8_t {
    none,
    held,  ///< a window, a limit or a busy host has delayed them
    line,  ///< they have trickled out of a queue
  };
  void on_delivered(std::size_t bytes, Strain strain, Seconds now) noexcept;

  /// 0 before the first delivery.
  [[nodiscard]] double rate() const noexcept { return rate_; }
  /// When the path was last found to be the bottleneck.
  [[nodiscard]] Seconds loaded_at() const noexcept { return loaded_at_; }
  /// Whether that was the line itself, so that fewer bytes would arrive sooner.
  [[nodiscard]] bool is_line_bound() const noexcept { return line_bound_; }

 private:
  struct Period {
    Seconds began_at{0};
    Seconds idle{0};
    double bytes = 0;
    double line_bytes = 0;
    unsigned samples = 0;
    unsigned strained = 0;
  };

  Period period_;
  std::optional<Seconds> idle_since_ = Seconds::min();
  double rate_ = 0;
  Seconds loaded_at_ = Seconds::min();
  bool line_bound_ = false;
};

}  // namespace peercore::bandwidth
