#include "peercore/storage/lock_fairness.hpp"

#include <algorithm>

namespace peercore::storage {

LockFairness::Duration LockFairness::held(TimePoint began, TimePoint ended, bool others) noexcept {
  if (began - last_end_ >= kWholePoll) {
    since_ = began;
    held_ = {};
  }
  last_end_ = ended;
  held_ += ended - began;
  if (others) {
    others_seen_ = ended;
  }
  if (others_seen_ && ended - *others_seen_ < kRemembered) {
    return std::min<Duration>(ended - began, kMaxPause);
  }
  if (ended - since_ < kV12BusyTimeout - kWholePoll) {
    return {};
  }
  const bool nearly_all = held_ * 100 >= (ended - since_) * kNearlyAll;
  since_ = ended;
  held_ = {};
  return nearly_all ? Duration(kWholePoll) : Duration{};
}

}  // namespace peercore::storage
