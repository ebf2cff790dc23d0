#include "peercore/base/quick_clock.hpp"

#ifdef __x86_64__
#include <cpuid.h>
#endif

#include <algorithm>
#include <cmath>

namespace peercore {
namespace {

constexpr QuickClock::Cycles kUninterrupted = 400;  // two readings of the system's take about half of it
constexpr Seconds kMeasureFor{0.010};
constexpr double kAgreeingNs = 50;  // in a stride
constexpr double kLongestStrideNs = 1e6;

// Whether the count goes on at one rate, whatever the processor's speed and while it idles ("invariant TSC").
bool counts_steadily() noexcept {
#ifdef __x86_64__
  constexpr unsigned kPowerManagement = 0x80000007, kInvariant = 1U << 8U;
  unsigned a = 0, b = 0, c = 0, features = 0;
  return __get_cpuid(kPowerManagement, &a, &b, &c, &features) != 0 && (features & kInvariant) != 0;
#else
  return false;
#endif
}

}  // namespace

void QuickClock::observe(Cycles before, Reading reading, Cycles after) noexcept {
  const bool uninterrupted = after - before <= kUninterrupted;
  const std::chrono::duration<double, std::nano> measured = reading.monotonic - measuring_since_;
  if (uninterrupted && measured >= kMeasureFor) {
    const double strides = static_cast<double>(std::max<Cycles>(after - measuring_from_, 1)) / kStride;
    const double stride_ns = measured.count() / strides;
    rate_confirmed_ = stride_ns_ != 0 && std::abs(stride_ns - static_cast<double>(stride_ns_)) <= kAgreeingNs;
    stride_ns_ = static_cast<std::uint64_t>(std::min(stride_ns, kLongestStrideNs));
    measuring_since_ = reading.monotonic;
    measuring_from_ = after;
  }
  last_ = reading;
  last_at_ = after;
  good_for_ = uninterrupted && rate_confirmed_ ? kStride : 0;
}

[[gnu::noinline]] QuickClock::Reading QuickClock::ask_system(Cycles before) noexcept {
  static const bool steady = counts_steadily();
  Reading reading;
  reading.monotonic = SystemClock().monotonic();
  reading.wall = SystemClock::exact_wall();
  if (steady) {
    observe(before, reading, cycles());
  }
  return reading;
}

}  // namespace peercore
