#include "peercore/net/loop_driver.hpp"

#include <sched.h>

#include <algorithm>

namespace peercore::net {

Result<std::unique_ptr<LoopDriver>> LoopDriver::create(const Clock& clock, SystemCalls& calls) {
  std::unique_ptr<LoopDriver> driver(new LoopDriver(clock, calls));
  auto poller = Poller::create(calls);
  if (!poller) {
    return poller.error();
  }
  driver->poller_ = std::move(poller).value();
  auto inbox = Inbox::create(*driver->poller_, calls);
  if (!inbox) {
    return inbox.error();
  }
  driver->inbox_ = std::move(inbox).value();
  return driver;
}

LoopDriver::~LoopDriver() {
  if (inbox_ != nullptr) {
    inbox_->close();
  }
}

void LoopDriver::on_scheduled() {
  if (!in_turn_) {
    arm();
  }
}

// Most timeouts are cancelled and moved later, so the alarm is only ever moved earlier. A spurious wake-up rearms it.
void LoopDriver::arm() {
  const std::optional<Seconds> next = timers_.next();
  if (!next || (armed_for_ && *armed_for_ <= *next) || guard_.forked()) {
    return;
  }
  if (poller_->set_alarm(*next, *this)) {
    armed_for_ = next;
  } else {
    inbox_->post([] {});  // retry in the next turn, or the timer might never fire
  }
}

void LoopDriver::on_ready(std::uint32_t /*events*/) { armed_for_.reset(); }

std::size_t LoopDriver::turn(std::size_t max) {
  if (guard_.forked()) {
    return 0;
  }
  in_turn_ = true;
  std::size_t done = doorbell_ != nullptr ? doorbell_->dispatch() : 0;
  polled_ = max != kMemoryOnly;
  if (polled_) {
    const std::size_t events = poller_->dispatch(max);
    done += events;
    if (is_poll_round_done(events, max) && timers_.next()) {
      done += timers_.run_due(now(), max);
    }
  }
  in_turn_ = false;
  arm();
  update_wait();
  return done;
}

bool LoopDriver::has_memory_input() const noexcept {
  return doorbell_ != nullptr && !guard_.forked() && doorbell_->is_ready();
}

bool LoopDriver::poll_briefly() noexcept {
  constexpr int kMaxPolls = 8;
  constexpr Seconds kMaxSpin{10e-6};  // another thread may keep the core for long
  if (!polled_) {
    return false;
  }
  const bool shares = doorbell_ != nullptr && !guard_.forked();
  const Seconds end = now() + kMaxSpin;
  for (int looks = shares ? kMaxPolls : 1; looks > 0; --looks) {
    ::sched_yield();
    if (shares && doorbell_->is_ready()) {
      return true;
    }
    if (now() > end) {
      break;
    }
  }
  return false;
}

// After a long stall more is ready than one turn handles. Drain it before timers, so that a response that came in time
// does not time out.
bool LoopDriver::is_poll_round_done(std::size_t events, std::size_t max) noexcept {
  seen_ += events;
  const std::size_t sources = poller_->size() + 1;  // with the alarm
  if (events == std::min(max, Poller::kMaxEvents) && seen_ < sources) {
    return false;
  }
  seen_ = 0;
  return true;
}

void LoopDriver::update_wait() noexcept {
  if (doorbell_ != nullptr && awake_ == 0 && !in_turn_ && !guard_.forked() && !doorbell_->rest()) {
    Doorbell::ring(doorbell_->fd());
  }
}

// In a large transfer the next piece arrives sooner than a sleep and wake-up would take.
bool LoopDriver::rest() noexcept {
  constexpr Seconds kBurstSpin{50e-6};
  if (doorbell_ == nullptr || guard_.forked()) {
    return true;
  }
  if (doorbell_->take_burst()) {
    for (const Seconds end = now() + kBurstSpin; now() < end; ::sched_yield()) {
      if (doorbell_->is_ready()) {
        return false;
      }
    }
  }
  return doorbell_->rest();
}

Doorbell* LoopDriver::doorbell() {
  if (doorbell_ == nullptr) {
    if (auto made = Doorbell::create(*poller_, calls_)) {
      doorbell_ = std::move(made).value();
    }
  }
  return doorbell_.get();
}

}  // namespace peercore::net
