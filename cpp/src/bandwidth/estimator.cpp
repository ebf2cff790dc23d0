#include "peercore/bandwidth/estimator.hpp"

#include <utility>

namespace peercore::bandwidth {
namespace {

constexpr Seconds kBaseInterval{300.0};
// A period gives one sample of the rate. It needs several deliveries, so that one stall of a host is no slow line.
constexpr Seconds kPeriod{0.1};
constexpr unsigned kMinSamples = 4;
constexpr double kMinBusy = 0.75;
constexpr double kGain = 0.25;
// An older estimate is replaced instead of smoothed.
constexpr Seconds kStale{2.0};

}  // namespace

Seconds BaseDelay::add(Seconds delay, Seconds now) noexcept {
  if (now >= began_at_ + kBaseInterval) {
    previous_ = std::exchange(current_, delay);
    began_at_ = now;
  }
  current_ = std::min(current_, delay);
  return delay - value();
}

Seconds DelayEstimator::add(Seconds round_trip, std::optional<Seconds> one_way, Seconds now) noexcept {
  round_trip_ = round_trip_ ? *round_trip_ + (round_trip - *round_trip_) / 8 : round_trip;
  // The round trip includes the queue on the way back, and the one-way delay the drift between the clocks.
  const Seconds both_ways = base_round_trip_.add(round_trip, now);
  Seconds queue = both_ways;
  if (one_way) {
    // The base of the way out hides a queue that was there at the first probe; the handshake's round trip may not.
    const Seconds less_way_back = both_ways - base_way_back_.add(round_trip - *one_way, now);
    queue = std::min(both_ways, std::max(base_one_way_.add(*one_way, now), less_way_back));
  }
  recent_[samples_++ % recent_.size()] = queue;
  return queue;
}

void RateEstimator::set_busy(bool busy, Seconds now) noexcept {
  if (!busy) {
    idle_since_ = idle_since_.value_or(now);
  } else if (const std::optional<Seconds> since = std::exchange(idle_since_, std::nullopt)) {
    if (*since + kPeriod < now) {
      period_ = {.began_at = now};
    } else {
      period_.idle += now - *since;
    }
  }
}

void RateEstimator::on_delivered(std::size_t bytes, Strain strain, Seconds now) noexcept {
  period_.bytes += static_cast<double>(bytes);
  ++period_.samples;
  period_.strained += strain != Strain::none ? 1U : 0U;
  period_.line_bytes += strain == Strain::line ? static_cast<double>(bytes) : 0;
  const Seconds elapsed = now - period_.began_at;
  const Seconds busy = elapsed - period_.idle;
  if (busy <= Seconds{0}) {
    return;
  }
  const double sample = period_.bytes / busy.count();
  if (loaded_at_ == Seconds::min()) {
    rate_ = sample;
  }
  if (elapsed < kPeriod || period_.samples < kMinSamples) {
    return;
  }
  if (busy >= kMinBusy * elapsed && 2 * period_.strained > period_.samples) {
    rate_ = loaded_at_ + kStale + elapsed < now ? sample : rate_ + kGain * (sample - rate_);
    loaded_at_ = now;
    line_bound_ = period_.line_bytes > kMinBusy * period_.bytes;
  } else {
    rate_ = std::max(rate_, period_.bytes / elapsed.count());
  }
  period_ = {.began_at = now};
}

}  // namespace peercore::bandwidth
