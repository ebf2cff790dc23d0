#pragma once

#include <cstdint>
#include <string_view>

#include "peercore/base/clock.hpp"

namespace peercore::bandwidth {

enum class Congestion : std::uint8_t {
  none,
  light,
  moderate,
  severe,
};

[[nodiscard]] std::string_view name_of(Congestion level) noexcept;
/// The level at which a new message would wait this long in queues: light from 50 ms, moderate from 0.5 s, severe from
/// 2 s.
[[nodiscard]] Congestion congestion_of(Seconds wait) noexcept;

/// A level that rises at once and falls only after it has been too high for `kHold`, so that it does not flap. Not
/// thread-safe.
class CongestionGauge {
 public:
  static constexpr Seconds kHold{1.0};

  /// Returns whether the level has changed.
  bool update(Seconds wait, Seconds now) noexcept;
  [[nodiscard]] Congestion level() const noexcept { return level_; }

 private:
  Congestion level_ = Congestion::none;
  Seconds confirmed_at_{0};
};

}  // namespace peercore::bandwidth
