#include "peercore/base/platform/events.hpp"

#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/timerfd.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cmath>
#include <ctime>

namespace peercore::platform {
namespace {

static_assert(kReadable == EPOLLIN && kWritable == EPOLLOUT && kError == EPOLLERR && kHangUp == EPOLLHUP &&
              kEdgeTriggered == static_cast<std::uint32_t>(EPOLLET));

// Rounded up, so that it never fires early. {0, 0} would disarm, and a negative time is invalid.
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

// Resets an eventfd or a timerfd.
void read_counter(int fd) noexcept {
  std::uint64_t count = 0;
  static_cast<void>(::read(fd, &count, sizeof count));
}

class EpollSet final : public EventSet {
 public:
  [[nodiscard]] bool open() noexcept {
    epoll_.reset(::epoll_create1(EPOLL_CLOEXEC));
    if (!epoll_.is_open()) {
      return false;
    }
    timer_.reset(::timerfd_create(CLOCK_MONOTONIC, TFD_CLOEXEC | TFD_NONBLOCK));
    return timer_.is_open() && control(EPOLL_CTL_ADD, timer_.get(), kReadable, kAlarm);
  }

  [[nodiscard]] int fd() const noexcept override { return epoll_.get(); }

  bool add(int fd, std::uint32_t events, std::uint64_t tag) override { return control(EPOLL_CTL_ADD, fd, events, tag); }

  bool modify(int fd, std::uint32_t events, std::uint64_t tag) noexcept override {
    return control(EPOLL_CTL_MOD, fd, events, tag);
  }

  // It fails only for a descriptor that is closed already, which the system has then removed itself.
  void remove(int fd) noexcept override { static_cast<void>(control(EPOLL_CTL_DEL, fd, 0, 0)); }

  bool set_alarm(Seconds when) noexcept override {
    const itimerspec once{{0, 0}, to_timespec(when)};
    return ::timerfd_settime(timer_.get(), TFD_TIMER_ABSTIME, &once, nullptr) == 0;
  }

  std::size_t fetch(std::span<Event> into) noexcept override {
    std::array<epoll_event, kMaxEvents> events;
    const int max = static_cast<int>(std::min(into.size(), kMaxEvents));
    const auto found = static_cast<std::size_t>(std::max(::epoll_wait(epoll_.get(), events.data(), max, 0), 0));
    for (std::size_t i = 0; i < found; ++i) {
      into[i] = {events[i].data.u64, events[i].events};
      if (into[i].tag == kAlarm) {
        read_counter(timer_.get());
      }
    }
    return found;
  }

 private:
  [[nodiscard]] bool control(int operation, int fd, std::uint32_t events, std::uint64_t tag) const noexcept {
    epoll_event event{};
    event.events = events;
    event.data.u64 = tag;
    return ::epoll_ctl(epoll_.get(), operation, fd, &event) == 0;
  }

  FileDescriptor epoll_;
  FileDescriptor timer_;
};

}  // namespace

std::unique_ptr<EventSet> EventSet::create() {
  auto set = std::make_unique<EpollSet>();
  return set->open() ? std::move(set) : nullptr;
}

Wakeup Wakeup::create() noexcept {
  Wakeup wakeup;
  wakeup.reader_.reset(::eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK));
  return wakeup;
}

void Wakeup::signal() const noexcept {
  const std::uint64_t one = 1;
  // It fails only when the counter is full, and then the descriptor is readable already.
  static_cast<void>(::write(fd(), &one, sizeof one));
}

void Wakeup::clear() const noexcept { read_counter(fd()); }

}  // namespace peercore::platform
