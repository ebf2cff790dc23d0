#include "peercore/bandwidth/congestion.hpp"

#include <array>
#include <cstddef>
#include <utility>

namespace peercore::bandwidth {

std::string_view name_of(Congestion level) noexcept {
  constexpr std::array<std::string_view, 4> kNames{"none", "light", "moderate", "severe"};
  return kNames[static_cast<std::size_t>(level)];
}

Congestion congestion_of(Seconds wait) noexcept {
  if (wait >= Seconds{2.0}) {
    return Congestion::severe;
  }
  if (wait >= Seconds{0.5}) {
    return Congestion::moderate;
  }
  return wait >= Seconds{0.05} ? Congestion::light : Congestion::none;
}

bool CongestionGauge::update(Seconds wait, Seconds now) noexcept {
  const Congestion level = congestion_of(wait);
  if (level < level_ && now < confirmed_at_ + kHold) {
    return false;
  }
  confirmed_at_ = now;
  return std::exchange(level_, level) != level;
}

}  // namespace peercore::bandwidth
