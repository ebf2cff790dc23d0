#include "peercore/outbox/holds.hpp"

#include <algorithm>

namespace peercore::outbox {
namespace {

bool is_ahead(Seconds when, Seconds now) noexcept { return when > now && when - now <= Holds::kMaxPause; }

}  // namespace

std::vector<RecipientId> Holds::held() const {
  std::vector<RecipientId> recipients;
  for (const auto& each : paused_) {
    recipients.push_back(each.first);
  }
  for (const auto& each : parked_) {
    recipients.push_back(each.first);
  }
  return recipients;
}

void Holds::note(RecipientId recipient, const Health& health, Seconds now) {
  if (health.is_stalled == true) {
    stalled_.insert(recipient);
  } else if (health.is_stalled == false) {
    stalled_.erase(recipient);
    parked_.erase(recipient);
  }
  if (health.pause > Seconds{}) {
    Pause& pause = paused_.insert(recipient);
    pause.until = std::max(pause.until, now + health.pause);
    pause.is_optional = pause.is_optional && health.is_pause_optional;
    pause.ends_with_delivery = pause.ends_with_delivery && health.ends_with_delivery;
    next_resume_ = std::min(next_resume_, pause.until);
    parked_.erase(recipient);
  }
}

void Holds::note_delivery(RecipientId recipient) {
  stalled_.erase(recipient);
  const Pause* const pause = paused_.find(recipient);
  if (pause == nullptr || pause->ends_with_delivery) {
    lift(recipient);
  }
}

void Holds::lift(RecipientId recipient) {
  paused_.erase(recipient);
  parked_.erase(recipient);
}

template <class Predicate>
std::vector<RecipientId> Holds::end_pauses_if(Predicate should_end) {
  std::vector<RecipientId> ended;
  next_resume_ = kNever;
  for (const auto& [recipient, pause] : paused_) {
    if (should_end(pause)) {
      ended.push_back(recipient);
    } else {
      next_resume_ = std::min(next_resume_, pause.until);
    }
  }
  for (const RecipientId recipient : ended) {
    lift(recipient);
  }
  return ended;
}

std::vector<RecipientId> Holds::resume(Seconds now) {
  if (next_resume_ == kNever || is_ahead(next_resume_, now)) {
    return {};
  }
  return end_pauses_if([now](const Pause& pause) { return !is_ahead(pause.until, now); });
}

std::vector<RecipientId> Holds::end_optional_pauses() {
  return end_pauses_if([](const Pause& pause) { return pause.is_optional; });
}

}  // namespace peercore::outbox
