#include "peercore/pool/latency_histogram.hpp"

namespace peercore::pool {

void LatencyHistogram::record(Seconds duration) noexcept {
  const Seconds counted = duration.count() > 0.0 ? duration : Seconds{0.0};
  for (std::size_t i = 0; i < kBuckets; ++i) {
    cumulative_[i] += counted <= upper_bound(i) ? 1U : 0U;
  }
  ++count_;
  sum_ += counted;
}

}  // namespace peercore::pool
