#include "peercore/bandwidth/shared_limit.hpp"

#include <algorithm>

#include "peercore/bandwidth/priority.hpp"

namespace peercore::bandwidth {
namespace {

// A sender that pauses for a response keeps its claim to so many quanta.
constexpr double kSavedQuanta = 4;

}  // namespace

SharedLimit::Share::~Share() { stop_waiting(); }

void SharedLimit::Share::stop_waiting() noexcept {
  if (waiting_) {
    limit_.waiting_.erase(*waiting_);
    waiting_.reset();
  }
}

bool SharedLimit::Share::may_send(bool urgent, Seconds now) {
  if (!limit_.pacer_.is_limited()) {
    return true;
  }
  sent_ = std::max(sent_, limit_.virtual_time_ - kSavedQuanta * static_cast<double>(limit_.pacer_.quantum()));
  if (limit_.pacer_.is_due(now) && (limit_.turn_ == this || limit_.waiting_.empty())) {
    limit_.turn_ = nullptr;
    if (limit_.waiting_.empty()) {  // what it sends alone is not held against it later
      limit_.virtual_time_ = std::max(limit_.virtual_time_, sent_);
    }
    return true;
  }
  const double place = sent_ - (urgent ? PriorityScheduler::kCriticalBurst : 0);
  if (!waiting_ || place < (*waiting_)->first) {
    stop_waiting();
    waiting_ = limit_.waiting_.emplace(place, this);
  }
  return false;
}

void SharedLimit::Share::charge(std::size_t bytes, Seconds now) noexcept {
  if (limit_.pacer_.is_limited()) {
    sent_ += static_cast<double>(bytes);
    limit_.pacer_.charge(bytes, now);
  }
}

void SharedLimit::serve(Seconds now) {
  constexpr int kMaxTurns = 64;  // then the loop does other work
  for (int turns = 0; turns < kMaxTurns && !waiting_.empty() && pacer_.is_due(now); ++turns) {
    Share& share = *waiting_.begin()->second;
    virtual_time_ = std::max(virtual_time_, waiting_.begin()->first);
    share.stop_waiting();
    turn_ = &share;
    const std::function<void()> on_turn = share.on_turn_;
    on_turn();
    turn_ = nullptr;
  }
}

}  // namespace peercore::bandwidth
