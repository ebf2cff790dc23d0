#include "peercore/bandwidth/path.hpp"

#include <algorithm>
#include <array>
#include <cmath>
#include <utility>

namespace peercore::bandwidth {
namespace {

// Less delay than this is the hosts' noise, not a queue.
constexpr Seconds kNoise{0.005};
// Light traffic is probed this often, and only once it amounts to something.
constexpr Seconds kProbeInterval{0.05};
constexpr double kMinProbedBytes = 400;
// Against a peer that never responds.
constexpr std::size_t kMaxProbes = 1024;
// Draining idles the line for one round trip.
constexpr Seconds kDrainInterval{3.0};
constexpr double kRoundTripsPerDrain = 30;

Seconds target_of(Priority priority) noexcept {
  return priority == Priority::background ? Path::kBackgroundDelay : Path::kForegroundDelay;
}

}  // namespace

double Path::window(Priority priority) const noexcept {
  return priority == Priority::background ? std::min(background_, foreground_) : foreground_;
}

bool Path::admits(Priority priority) const noexcept {
  if (priority == Priority::critical) {
    return in_flight() < 2 * foreground_;  // the others have left room
  }
  return draining_ ? delivered_ >= bulk_end_ : in_flight() < window(priority);
}

// Whole segments, so that none goes nearly empty.
std::size_t Path::quantum(Priority priority) const noexcept {
  const Seconds target = target_of(priority);
  const double bytes = window(priority) / 4 * (target / std::max(target, delays_.round_trip().value_or(target)));
  const bool ends_drain = draining_ && priority != Priority::critical;
  return static_cast<std::size_t>(kSegment * (ends_drain ? 1 : std::max(1.0, std::round(bytes / kSegment))));
}

bool Path::on_sent(Priority priority, std::size_t bytes, Seconds now) noexcept {
  sent_ += bytes;
  if (priority != Priority::critical) {
    bulk_end_ = sent_;
    if (std::exchange(draining_, false)) {
      return drained_ = true;
    }
  }
  const auto unprobed = static_cast<double>(sent_ - probed_);
  if (unprobed < kMinProbedBytes) {
    return false;
  }
  return now >= probed_at_ + kProbeInterval ||
         (unprobed >= window(priority) / 16 && 2 * unprobed >= static_cast<double>(quantum(priority)));
}

void Path::on_held(Seconds now) noexcept {
  held_ = true;
  rates_.set_busy(true, now);
}

void Path::on_probe(std::uint64_t number, Seconds now) {
  if (probes_.size() == kMaxProbes) {
    probes_.pop_back();
  }
  const bool alone = std::exchange(drained_, false) || (probes_.empty() && in_flight() <= kSegment);
  probes_.push_back({number, sent_, in_flight(), now, alone});
  probed_ = sent_;
  probed_at_ = now;
  rates_.set_busy(true, now);
}

void Path::on_response(std::uint64_t number, std::optional<Seconds> arrived_at, Seconds now) noexcept {
  const auto found =
      std::find_if(probes_.begin(), probes_.end(), [&](const Probe& each) { return each.number == number; });
  if (found == probes_.end()) {
    return;
  }
  const Probe oldest = probes_.front();  // it has arrived too, and may be the one that went alone
  const Probe probe = *found;
  const bool trickles = found == probes_.begin();  // a busy peer reads many probes at once
  probes_.erase(probes_.begin(), found + 1);
  const auto delivered = static_cast<std::size_t>(probe.sent - std::exchange(delivered_, probe.sent));
  const Seconds round_trip = now - probe.at;
  const Seconds queue = delays_.add(round_trip, arrived_at ? std::optional(*arrived_at - probe.at) : std::nullopt, now);
  unloaded_queue_ = probe.alone ? queue : std::min(unloaded_queue_, queue);
  if (delivered > 0) {
    using enum RateEstimator::Strain;
    const bool queued = delays_.queue_delay() > kNoise;
    const bool was_held = std::exchange(held_, false) || queued;
    rates_.on_delivered(delivered, queued && trickles ? line : was_held ? held : none, now);
  }
  rates_.set_busy(!probes_.empty(), now);
  update_unloaded(oldest, round_trip, now);
  update_foreground(probe, static_cast<double>(delivered), round_trip);
  update_background(probe, static_cast<double>(delivered));
}

// Under load no probe goes alone, so now and then the windows close until all has arrived, as in BBR. That also shows
// the base delay to a sender that began behind a queue.
void Path::update_unloaded(const Probe& probe, Seconds round_trip, Seconds now) noexcept {
  if (probe.alone || round_trip < unloaded_) {
    unloaded_ = round_trip;
    unloaded_at_ = now;
  } else if (round_trip < delays_.base_round_trip() + kNoise) {
    unloaded_at_ = now;
  } else if (now > unloaded_at_ + std::max(kDrainInterval, kRoundTripsPerDrain * delays_.base_round_trip())) {
    draining_ = true;
    unloaded_at_ = now;
  }
}

// At most doubles or halves in a round trip, and grows only as far as it is used.
void Path::update_foreground(const Probe& probe, double delivered, Seconds round_trip) noexcept {
  const Seconds target = 1.5 * unloaded_ + kForegroundDelay;
  if (round_trip < target) {
    foreground_ = std::max(foreground_, probe.in_flight * (target / std::max(round_trip, target / 2)));
  } else {
    foreground_ = std::max(4 * kSegment, foreground_ - delivered * std::min(0.5, 1 - target / round_trip));
  }
}

// A sender with BBR keeps a queue below `kBackgroundDelay`, so the queue of others lowers the target.
Seconds Path::background_target() const noexcept {
  const Seconds own_segment{kSegment / std::max(rates_.rate(), 1.0)};
  return std::clamp(kBackgroundDelay - 3 * (unloaded_queue_ - own_segment), kNoise, kBackgroundDelay);
}

// In a round trip: a quarter more while the queue is empty, else up to one segment more, or down to half.
void Path::update_background(const Probe& probe, double delivered) noexcept {
  const double off_target = 1 - delays_.queue_delay() / background_target();
  if (off_target < 0) {
    background_ = std::max(2 * kSegment, background_ + delivered * std::max(-0.5, off_target / 2));
  } else if (background_ < 2 * probe.in_flight) {
    background_ += delivered * std::max(off_target > 0.75 ? 0.25 : 0, off_target * kSegment / background_);
  }
}

Seconds Path::wait_behind(double backlog, Seconds now) const noexcept {
  constexpr Seconds kMinStall{0.5};
  const double rate = std::max(rates_.rate(), 1.0);
  // A line that has stopped gives no samples.
  const Seconds stalled =
      probes_.empty() || !delays_.round_trip() ? Seconds{0} : now - probes_.front().at - delays_.base_round_trip();
  const bool loaded = now < rates_.loaded_at() + Seconds{1 + 8 * kSegment / rate};
  return loaded || stalled >= kMinStall ? std::max(stalled, Seconds{0}) + Seconds{backlog / rate} : Seconds{0};
}

// Each level compresses several times as fast as its lines carry the result.
int compression_level(double rate) noexcept {
  constexpr std::array<std::pair<double, int>, 4> kLevels{{{0.5e6, 10}, {3e6, 7}, {12e6, 3}, {50e6, 1}}};
  const auto* const found =
      std::find_if(kLevels.begin(), kLevels.end(), [&](const auto& each) { return rate < each.first; });
  return found != kLevels.end() ? found->second : 0;
}

int compression_level(const Path& path, double ratio, bool eager, Seconds now) noexcept {
  constexpr Seconds kValid{10.0};
  constexpr Seconds kNearby{0.003};
  if (const RateEstimator& rates = path.rates(); now < rates.loaded_at() + kValid) {
    // A busy host takes fewer bytes the more they are compressed, which must not pass for an ever slower line.
    return compression_level(rates.rate() * (rates.is_line_bound() ? 1 : ratio));
  }
  return eager || path.delays().base_round_trip() > kNearby ? 1 : 0;
}

}  // namespace peercore::bandwidth
