#include "peercore/pool/circuit_breaker.hpp"

#include <algorithm>

#include "peercore/base/assert.hpp"

namespace peercore::pool {

std::int64_t CircuitBreaker::max_probes() const noexcept {
  // v1.2 needs no lower bound, because it always admits one probe that it does not count.
  return config_.v1_2 ? config_.half_open_max_calls : std::max<std::int64_t>(config_.half_open_max_calls, 1);
}

bool CircuitBreaker::has_free_slot() const noexcept {
  return success_count_ + failure_count_ + static_cast<std::int64_t>(slots_.size()) < max_probes();
}

void CircuitBreaker::enter(State state) noexcept {
  state_ = state;
  ++epoch_;
  completions_due_ = 0;
}

void CircuitBreaker::trip(Seconds now) {
  PEERCORE_ASSERT(state_ != State::open);  // a late failure must not prolong the open period
  enter(State::open);
  opened_at_ = now;
  ++trips_;
}

// ---- admission

std::uint64_t CircuitBreaker::add_slot(Seconds now) {
  PEERCORE_ASSERT(state_ == State::half_open && has_free_slot());
  slots_.push_back({++last_slot_, now});
  return last_slot_;
}

void CircuitBreaker::reclaim_slots(Seconds now) {
  const auto held = std::find_if(slots_.begin(), slots_.end(), [this, now](const Slot& slot) {
    return !(now - slot.since > config_.recovery_timeout);
  });
  slots_.erase(slots_.begin(), held);
}

// Returns the slot's id, 0 if the call needs no slot, or nothing if the call is rejected.
std::optional<std::uint64_t> CircuitBreaker::try_acquire_slot(Seconds now) {
  if (state_ == State::closed) {
    return 0;
  }
  if (state_ == State::open) {
    if (!(now - opened_at_ > config_.recovery_timeout)) {
      return std::nullopt;
    }
    enter(State::half_open);
    failure_count_ = 0;
    success_count_ = 0;
    slots_.clear();
    return config_.v1_2 ? 0 : add_slot(now);
  }
  if (!has_free_slot() && !config_.v1_2) {
    reclaim_slots(now);
  }
  if (!has_free_slot()) {
    return std::nullopt;
  }
  return add_slot(now);
}

std::optional<Permit> CircuitBreaker::admit(Seconds now) {
  const std::optional<std::uint64_t> slot = try_acquire_slot(now);
  if (!slot) {
    return std::nullopt;
  }
  return Permit{epoch_, *slot};
}

// ---- outcomes

void CircuitBreaker::free_slot(std::uint64_t id) {
  const auto found = std::lower_bound(slots_.begin(), slots_.end(), id,
                                      [](const Slot& slot, std::uint64_t key) { return slot.id < key; });
  if (found != slots_.end() && found->id == id) {
    slots_.erase(found);
  }
}

void CircuitBreaker::count_success() {
  if (state_ != State::half_open) {
    failure_count_ = 0;
    return;
  }
  if (++success_count_ >= max_probes()) {
    enter(State::closed);
    failure_count_ = 0;
    success_count_ = 0;
  }
}

void CircuitBreaker::count_failure(Seconds now) {
  ++failure_count_;
  last_failure_ = now;
  if (state_ == State::half_open || (state_ == State::closed && failure_count_ >= config_.failure_threshold)) {
    trip(now);
  }
}

void CircuitBreaker::record_success() {
  if (state_ == State::half_open && !config_.v1_2 && !slots_.empty()) {
    slots_.erase(slots_.begin());
    ++completions_due_;
  }
  count_success();
}

void CircuitBreaker::record_failure(Seconds now) {
  if (state_ == State::half_open && !config_.v1_2 && !slots_.empty()) {
    slots_.erase(slots_.begin());
  }
  count_failure(now);
}

void CircuitBreaker::record_completion() {
  PEERCORE_ASSERT(completions_due_ == 0 || (completions_due_ > 0 && state_ == State::half_open));
  if (state_ != State::half_open) {
    return;
  }
  if (completions_due_ > 0) {
    --completions_due_;
  } else if (!slots_.empty()) {
    slots_.erase(slots_.begin());
  }
}

void CircuitBreaker::settle(Permit permit, Outcome outcome, Seconds now) {
  if (permit.slot_ != 0) {
    free_slot(permit.slot_);
  }
  note(permit, outcome, now);
}

void CircuitBreaker::note(const Permit& permit, Outcome outcome, Seconds now) {
  if (permit.epoch_ != epoch_ || outcome == Outcome::neutral) {
    return;
  }
  if (outcome == Outcome::success) {
    count_success();
  } else {
    count_failure(now);
  }
}

// ---- setters

void CircuitBreaker::set_state(State state, Seconds now) {
  enter(state);
  if (state == State::open) {
    opened_at_ = last_failure_.value_or(now);
  }
}

void CircuitBreaker::set_in_flight(std::size_t count, Seconds now) {
  slots_.resize(std::min(count, slots_.size()));
  slots_.reserve(count);
  while (slots_.size() < count) {
    slots_.push_back({++last_slot_, now});
  }
}

void CircuitBreaker::set_last_failure_time(std::optional<Seconds> when) noexcept {
  last_failure_ = when;
  if (when) {
    opened_at_ = *when;
  }
}

}  // namespace peercore::pool
