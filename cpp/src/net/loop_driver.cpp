#include "peercore/net/loop_driver.hpp"

#include <sched.h>
#include <unistd.h>

#include <algorithm>
#include <cmath>

namespace peercore::net {
namespace {

// Rounded up, so that it never fires early. {0, 0} would disarm, and a time before the epoch is refused.
timespec to_timespec(Seconds when) noexcept {
  const double seconds = std::clamp(when.count(), 0.0, 1e12);
  const double whole = std::floor(seconds);
  timespec out{static_cast<time_t>(whole), static_cast<long>(std::ceil((seconds - whole) * 1e9))};
  if (out.tv_nsec >= 1'000'000'000) {
    ++out.tv_sec;
    out.tv_nsec = 0;
  }
  if (out.tv_sec == 0 && out.tv_nsec == 0) {
    out.tv_nsec = 1;
  }
  return out;
}

}  // namespace

Result<std::unique_ptr<LoopDriver>> LoopDriver::create(const Clock& clock, SystemCalls& calls) {
  std::unique_ptr<LoopDriver> driver(new LoopDriver(clock, calls));
  auto poller = Poller::create(calls);
  if (!poller) {
    return poller.error();
  }
  driver->poller_ = std::move(poller).value();
  driver->timer_.reset(calls.timerfd_create());
  if (!driver->timer_.is_open()) {
    return Error{Errc::connect_failed, "no timer: " + describe_errno(errno)};
  }
  if (auto added = driver->poller_->add(driver->timer_.get(), EPOLLIN, *driver); !added) {
    return added.error();
  }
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

Timer LoopDriver::schedule(Seconds when, TimerHeap::Handler& handler, std::uint64_t tag) {
  const Timer timer = timers_.schedule(when, handler, tag);
  if (!in_turn_) {
    arm();
  }
  return timer;
}

// Timeouts are mostly cancelled and set anew further away. The timerfd is moved only when something is due before it
// fires; a wake-up for nothing sets it to what is next.
void LoopDriver::arm() {
  const std::optional<Seconds> next = timers_.next();
  if (!next || (armed_for_ && *armed_for_ <= *next) || guard_.forked()) {
    return;
  }
  if (calls_.timerfd_settime(timer_.get(), to_timespec(*next)) == 0) {
    armed_for_ = next;
  } else {
    inbox_->post([] {});  // another turn, and with it another try: a lost timer may be all that somebody waits for
  }
}

void LoopDriver::on_ready(std::uint32_t /*events*/) {
  std::uint64_t count = 0;
  static_cast<void>(::read(timer_.get(), &count, sizeof count));
  armed_for_.reset();
}

std::size_t LoopDriver::turn(std::size_t most) {
  if (guard_.forked()) {
    return 0;
  }
  in_turn_ = true;
  std::size_t done = doorbell_ != nullptr ? doorbell_->dispatch() : 0;
  polled_ = most != kMemoryOnly;
  if (polled_) {
    const std::size_t events = poller_->dispatch(most);
    done += events;
    if (is_round_over(events, most) && timers_.next()) {
      done += timers_.run_due(now(), most);
    }
  }
  in_turn_ = false;
  arm();
  wait_anew();
  return done;
}

bool LoopDriver::look_out() noexcept {
  constexpr int kMostLooks = 8;
  constexpr Seconds kLongest{10e-6};  // another thread may keep the core for long
  if (!polled_) {
    return false;
  }
  const bool shares = doorbell_ != nullptr && !guard_.forked();
  const Seconds end = now() + kLongest;
  for (int looks = shares ? kMostLooks : 1; looks > 0; --looks) {
    ::sched_yield();
    if (shares && doorbell_->has_news()) {
      return true;
    }
    if (now() > end) {
      break;
    }
  }
  return false;
}

// After a long pause there is more to see than one turn takes in. What came in time, such as an answer, is dealt with
// before the timer that would take it for late.
bool LoopDriver::is_round_over(std::size_t events, std::size_t most) noexcept {
  seen_ += events;
  if (events == std::min(most, Poller::kMostEvents) && seen_ < poller_->size()) {
    return false;
  }
  seen_ = 0;
  return true;
}

void LoopDriver::wait_anew() noexcept {
  if (doorbell_ != nullptr && awake_ == 0 && !in_turn_ && !guard_.forked() && !doorbell_->rest()) {
    Doorbell::ring(doorbell_->fd());
  }
}

// Of a large transfer the next piece comes in less time than it takes to sleep and to be woken up.
bool LoopDriver::rest() noexcept {
  constexpr Seconds kLookOut{50e-6};
  if (doorbell_ == nullptr || guard_.forked()) {
    return true;
  }
  if (doorbell_->take_flood()) {
    for (const Seconds end = now() + kLookOut; now() < end; ::sched_yield()) {
      if (doorbell_->has_news()) {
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
