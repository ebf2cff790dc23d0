#include "peercore/base/clock.hpp"

#include <cmath>
#include <ctime>

#include "peercore/base/platform/system.hpp"

namespace peercore {
namespace {

Seconds read(clockid_t id) noexcept {
  timespec now{};
  clock_gettime(id, &now);
  return Seconds{static_cast<double>(now.tv_sec) + static_cast<double>(now.tv_nsec) * 1e-9};
}

}  // namespace

Seconds SystemClock::monotonic() const noexcept { return read(platform::monotonic_clock()); }
Seconds SystemClock::wall() const noexcept { return read(CLOCK_REALTIME); }
Seconds SystemClock::coarse_monotonic() noexcept { return read(platform::coarse_monotonic_clock()); }

std::chrono::nanoseconds SystemClock::exact_wall() noexcept {
  timespec now{};
  clock_gettime(CLOCK_REALTIME, &now);
  return std::chrono::seconds(now.tv_sec) + std::chrono::nanoseconds(now.tv_nsec);
}

std::chrono::microseconds SystemClock::coarse_wall() noexcept {
  timespec now{};
  clock_gettime(platform::coarse_wall_clock(), &now);
  return std::chrono::seconds(now.tv_sec) + std::chrono::microseconds(now.tv_nsec / 1000);
}

void EpochMap::observe(Seconds monotonic, Seconds wall) noexcept {
  const Seconds offset = wall - monotonic;
  if (std::abs((offset - offset_).count()) > kStep.count()) {
    offset_ = offset;
  }
  recheck_at_ = monotonic + kRecheckEvery;
}

}  // namespace peercore
