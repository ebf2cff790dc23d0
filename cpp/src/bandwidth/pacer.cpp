#include "peercore/bandwidth/pacer.hpp"

#include <algorithm>

namespace peercore::bandwidth {

void Pacer::set_rate(double rate, Seconds now) noexcept {
  const bool owes = is_limited() && rate != kUnlimited && paid_at_ > now;
  paid_at_ = owes ? now + (paid_at_ - now) * rate_ / rate : now;
  rate_ = rate;
}

void Pacer::charge(std::size_t bytes, Seconds now) noexcept {
  if (is_limited()) {
    paid_at_ = (paid_at_ < now - kCatchUp ? now : paid_at_) + Seconds{static_cast<double>(bytes) / rate_};
  }
}

std::size_t Pacer::quantum() const noexcept {
  constexpr double kSeconds = 0.005;
  constexpr double kMin = 512;  // or headers would take much of a low rate
  constexpr double kMax = 1 << 20;
  return static_cast<std::size_t>(std::clamp(rate_ * kSeconds, kMin, kMax));
}

}  // namespace peercore::bandwidth
