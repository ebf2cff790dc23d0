#include "peercore/crdt/hlc.hpp"

#include <algorithm>
#include <limits>

#include "peercore/base/saturating.hpp"

namespace peercore::crdt {
namespace {

constexpr std::int64_t kMax = std::numeric_limits<std::int64_t>::max();

// The smallest stamp after this one. Only the largest of all has none and stays.
Hlc next_after(const Hlc& stamp) noexcept {
  if (stamp.counter != kMax) {
    return {stamp.ms, stamp.counter + 1};
  }
  return stamp.ms == kMax ? stamp : Hlc{stamp.ms + 1, 0};
}

}  // namespace

Hlc HybridClock::tick(std::int64_t now_ms) noexcept {
  last_ = now_ms > last_.ms ? Hlc{now_ms, 0} : next_after(last_);
  return last_;
}

bool HybridClock::merge(const Hlc& remote, std::int64_t now_ms, std::int64_t max_drift_ms) noexcept {
  if (remote.ms > saturating_add(now_ms, max_drift_ms)) {
    return false;
  }
  last_ = std::max(last_, remote);
  return true;
}

Hlc HybridClock::merge_v1_2(const Hlc& remote) noexcept {
  // Behind, v1.2 counts on; ahead or in the same millisecond it counts on from the larger of the two.
  last_ = next_after(std::max(last_, remote));
  return last_;
}

}  // namespace peercore::crdt
