#include "peercore/routing/hop_lane.hpp"

#include <algorithm>

#include "peercore/base/backoff.hpp"

namespace peercore::routing {

void HopLane::join(Held& held) noexcept {
  if (held.lane == this) {
    return;
  }
  leave(held);
  Held* before = last_;
  if (last_ != nullptr && last_->sequence > held.sequence) {  // rare: usually the newest comes last
    before = joined_ != nullptr ? joined_ : last_;
    while (before->next != nullptr && before->next->sequence < held.sequence) {
      before = before->next;
    }
    while (before != nullptr && before->sequence > held.sequence) {
      before = before->previous;
    }
  }
  Held* const after = before != nullptr ? before->next : first_;
  held.lane = this;
  ++size_;
  joined_ = &held;
  held.previous = before;
  held.next = after;
  (before != nullptr ? before->next : first_) = &held;
  (after != nullptr ? after->previous : last_) = &held;
}

void HopLane::leave(Held& held) noexcept {
  if (held.lane == nullptr) {
    return;
  }
  (held.previous != nullptr ? held.previous->next : held.lane->first_) = held.next;
  (held.next != nullptr ? held.next->previous : held.lane->last_) = held.previous;
  if (held.lane->joined_ == &held) {
    held.lane->joined_ = held.previous;
  }
  if (--held.lane->size_ == 0) {
    held.lane->backlogged_ = false;
  }
  held.lane = nullptr;
  held.previous = held.next = nullptr;
}

void HopLane::rest(Seconds now, Seconds first, Seconds max) noexcept {
  rests_until_ = now + backoff_delay(failures_, first, max);
  failures_ = std::min(failures_ + 1, 30);
}

}  // namespace peercore::routing
