// poll() has no descriptor that another event loop could watch. A helper thread therefore waits in poll() on a copy of
// the set. When something is ready, it signals a pipe and pauses. It reports no event itself: `fetch` polls again on
// the loop's thread, so events are level-triggered and never stale.
//
// The pipe stays readable until a `fetch` finds nothing. A busy loop thus never waits for the helper, and its changes
// to the set cost no switch of threads.

#include "peercore/base/platform/events.hpp"

#include <fcntl.h>
#include <poll.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <cmath>
#include <optional>
#include <system_error>
#include <thread>
#include <utility>
#include <vector>

#include "peercore/base/mutex.hpp"
#include "peercore/base/signals_blocked.hpp"

namespace peercore::platform {
namespace {

// macOS rejects a poll() of more than 10,240 descriptors, and the helper adds one of its own.
constexpr std::size_t kMaxDescriptors = 10'239;

pollfd to_pollfd(int fd, std::uint32_t events) noexcept {
  const int wanted = ((events & kReadable) != 0 ? POLLIN : 0) | ((events & kWritable) != 0 ? POLLOUT : 0);
  return {fd, static_cast<short>(wanted), 0};
}

std::uint32_t events_of(const pollfd& polled) noexcept {
  const auto has = [&](int flags) { return (polled.revents & flags) != 0; };
  // macOS also sets POLLHUP, with POLLIN, when the peer has only stopped sending. A read then shows the end.
  const bool hung_up = has(POLLHUP) && !has(POLLIN);
  return (has(POLLIN) ? kReadable : 0U) | (has(POLLOUT) ? kWritable : 0U) | (has(POLLERR | POLLNVAL) ? kError : 0U) |
         (hung_up ? kHangUp : 0U);
}

// What the loop's thread and the helper thread share.
//
// The helper  Until                             Then
// polls       a descriptor or the alarm is due  signals `ready_`, and pauses
//             the set changes                   polls the new set
// pauses      a `fetch` finds nothing           polls
class Watcher {
 public:
  [[nodiscard]] bool start() {
    ready_ = Wakeup::create();
    interrupt_ = ready_.is_open() ? Wakeup::create() : Wakeup();
    if (!interrupt_.is_open()) {
      return false;
    }
    const SignalsBlocked blocked;
    try {
      helper_ = std::thread([this] { run(); });
    } catch (const std::system_error& error) {
      errno = error.code().value();
      return false;
    }
    return true;
  }

  void stop() PEERCORE_EXCLUDES(mutex_) {
    {
      const MutexLock lock(mutex_);
      stopping_ = true;
      interrupt();
      changed_.notify_all();
    }
    helper_.join();
  }

  // All that a forked child may do: it has no helper, and the mutex may be locked for good.
  void close_pipes() noexcept {
    ready_ = {};
    interrupt_ = {};
  }

  [[nodiscard]] int fd() const noexcept { return ready_.fd(); }

  [[nodiscard]] bool add(int fd, std::uint32_t events, std::uint64_t tag) PEERCORE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    if ((events & kEdgeTriggered) != 0 || watched_.size() == kMaxDescriptors) {
      errno = watched_.size() == kMaxDescriptors ? EMFILE : EINVAL;
      return false;
    }
    tags_.resize(watched_.size() + 1);  // first, because a spare tag is harmless if memory runs out
    tags_.back() = tag;
    watched_.push_back(to_pollfd(fd, events));
    interrupt();
    return true;
  }

  [[nodiscard]] bool modify(int fd, std::uint32_t events, std::uint64_t tag) PEERCORE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    const std::size_t at = position_of(fd);
    if (at == watched_.size()) {
      errno = ENOENT;
      return false;
    }
    watched_[at] = to_pollfd(fd, events);
    tags_[at] = tag;
    interrupt();
    return true;
  }

  void remove(int fd) PEERCORE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    const std::size_t at = position_of(fd);
    if (at == watched_.size()) {
      return;
    }
    watched_[at] = watched_.back();
    tags_[at] = tags_[watched_.size() - 1];
    watched_.pop_back();
    // A poll() in progress would keep the socket open, and its port bound, after the caller has closed it.
    interrupt();
    for (const std::uint64_t round = rounds_; polling_ && rounds_ == round;) {
      changed_.wait(mutex_);
    }
  }

  void set_alarm(Seconds when) PEERCORE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    alarm_ = when;
    interrupt();
  }

  [[nodiscard]] std::size_t fetch(std::span<EventSet::Event> into) PEERCORE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    const bool any_ready = !watched_.empty() && ::poll(watched_.data(), static_cast<nfds_t>(watched_.size()), 0) > 0;
    // Round robin. The alarm's place is after the last descriptor.
    const std::size_t places = watched_.size() + 1;
    std::size_t found = 0;
    for (std::size_t left = places; left > 0 && found < into.size(); --left) {
      const std::size_t at = next_ % places;
      next_ = at + 1;
      if (at < watched_.size()) {
        if (any_ready && watched_[at].revents != 0) {
          into[found++] = {tags_[at], events_of(watched_[at])};
        }
      } else if (is_alarm_due()) {
        alarm_.reset();
        into[found++] = {EventSet::kAlarm, kReadable};
      }
    }
    if (found == 0 && std::exchange(paused_, false)) {
      ready_.clear();
      changed_.notify_all();
    }
    return found;
  }

 private:
  void run() PEERCORE_EXCLUDES(mutex_) {
    std::vector<pollfd> polled;
    while (const std::optional<int> timeout_ms = begin_round(polled)) {
      const bool failed = ::poll(polled.data(), static_cast<nfds_t>(polled.size()), *timeout_ms) < 0;
      if (failed) {
        // As when the system is short of memory. The loop then polls by itself, but must not spin.
        std::this_thread::sleep_for(std::chrono::milliseconds(10));
      }
      polled.pop_back();
      end_round(failed || std::ranges::any_of(polled, [](const pollfd& each) { return each.revents != 0; }));
    }
  }

  // Waits out a pause, copies the set, and returns the timeout for poll(). Nothing if the helper is to stop.
  std::optional<int> begin_round(std::vector<pollfd>& polled) PEERCORE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    while (paused_ && !stopping_) {
      changed_.wait(mutex_);
    }
    if (stopping_) {
      return std::nullopt;
    }
    polled = watched_;
    polled.push_back(to_pollfd(interrupt_.fd(), kReadable));
    polling_ = true;
    if (!alarm_) {
      return -1;
    }
    constexpr double kMaxTimeoutMs = 1e9;  // fits an int
    return static_cast<int>(std::clamp(std::ceil((*alarm_ - clock_.monotonic()).count() * 1e3), 0.0, kMaxTimeoutMs));
  }

  void end_round(bool any_ready) PEERCORE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    polling_ = false;
    ++rounds_;
    changed_.notify_all();
    if (std::exchange(interrupted_, false)) {
      interrupt_.clear();
    }
    if (any_ready || is_alarm_due()) {
      paused_ = true;
      ready_.signal();
    }
  }

  void interrupt() PEERCORE_REQUIRES(mutex_) {
    if (polling_ && !std::exchange(interrupted_, true)) {
      interrupt_.signal();
    }
  }

  // A linear search costs less than the poll() that follows it.
  [[nodiscard]] std::size_t position_of(int fd) const PEERCORE_REQUIRES(mutex_) {
    return static_cast<std::size_t>(std::ranges::find(watched_, fd, &pollfd::fd) - watched_.begin());
  }

  [[nodiscard]] bool is_alarm_due() const PEERCORE_REQUIRES(mutex_) { return alarm_ && *alarm_ <= clock_.monotonic(); }

  SystemClock clock_;
  Wakeup ready_;      // readable exactly while `paused_`
  Wakeup interrupt_;  // readable exactly while `interrupted_`
  std::thread helper_;

  Mutex mutex_;
  Condition changed_;
  std::vector<pollfd> watched_ PEERCORE_GUARDED_BY(mutex_);
  std::vector<std::uint64_t> tags_ PEERCORE_GUARDED_BY(mutex_);  // in the order of `watched_`
  std::optional<Seconds> alarm_ PEERCORE_GUARDED_BY(mutex_);
  std::size_t next_ PEERCORE_GUARDED_BY(mutex_) = 0;      // where the next `fetch` begins
  std::uint64_t rounds_ PEERCORE_GUARDED_BY(mutex_) = 0;  // calls of poll() that the helper has finished
  bool polling_ PEERCORE_GUARDED_BY(mutex_) = false;
  bool paused_ PEERCORE_GUARDED_BY(mutex_) = false;
  bool interrupted_ PEERCORE_GUARDED_BY(mutex_) = false;
  bool stopping_ PEERCORE_GUARDED_BY(mutex_) = false;
};

class PollSet final : public EventSet {
 public:
  explicit PollSet(std::unique_ptr<Watcher> started) noexcept : watcher_(std::move(started)) {}

  ~PollSet() override {
    if (::getpid() == process_) {
      watcher_->stop();
    } else {
      // Leaked: a thread that does not exist here cannot be joined, nor its condition variable destroyed.
      watcher_.release()->close_pipes();
    }
  }

  [[nodiscard]] int fd() const noexcept override { return watcher_->fd(); }
  bool add(int fd, std::uint32_t events, std::uint64_t tag) override { return watcher_->add(fd, events, tag); }
  bool modify(int fd, std::uint32_t events, std::uint64_t tag) noexcept override {
    return watcher_->modify(fd, events, tag);
  }
  void remove(int fd) noexcept override { watcher_->remove(fd); }
  bool set_alarm(Seconds when) noexcept override {
    watcher_->set_alarm(when);
    return true;
  }
  std::size_t fetch(std::span<Event> into) noexcept override { return watcher_->fetch(into); }

 private:
  std::unique_ptr<Watcher> watcher_;
  pid_t process_ = ::getpid();
};

}  // namespace

std::unique_ptr<EventSet> EventSet::create() {
  auto watcher = std::make_unique<Watcher>();
  return watcher->start() ? std::make_unique<PollSet>(std::move(watcher)) : nullptr;
}

Wakeup Wakeup::create() noexcept {
  std::array<int, 2> ends{};
  Wakeup wakeup;
  if (::pipe(ends.data()) == 0) {
    for (const int end : ends) {
      ::fcntl(end, F_SETFD, FD_CLOEXEC);
      ::fcntl(end, F_SETFL, O_NONBLOCK);
    }
    wakeup.reader_.reset(ends[0]);
    wakeup.writer_.reset(ends[1]);
  }
  return wakeup;
}

void Wakeup::signal() const noexcept {
  const char byte = 0;
  // It fails only when the pipe is full, and then the descriptor is readable already.
  static_cast<void>(::write(writer_.get(), &byte, 1));
}

void Wakeup::clear() const noexcept {
  std::array<char, 256> bytes{};
  while (::read(fd(), bytes.data(), bytes.size()) == static_cast<ssize_t>(bytes.size())) {
  }
}

}  // namespace peercore::platform
