// asio waits with kqueue on macOS and with epoll on Linux, but has no descriptor that another event loop could watch.
// It therefore runs on a helper thread, which signals a pipe.
//
// The helper reports no event itself, because asio's may be stale or spurious, and do not tell errors from data. It
// only makes a descriptor a *candidate*. `fetch` polls the candidates on the loop's thread, and hands those that are
// not ready back to asio. Events are thus level-triggered, and the cost does not grow with idle descriptors.

#include "peercore/base/platform/events.hpp"

// As in `net`. They cannot be flags of this library, whose precompiled header the others reuse.
#define ASIO_STANDALONE
#define ASIO_NO_DEPRECATED

#include <fcntl.h>
#include <poll.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <asio/basic_waitable_timer.hpp>
#include <asio/executor_work_guard.hpp>
#include <asio/io_context.hpp>
#include <asio/posix/stream_descriptor.hpp>
#include <cerrno>
#include <chrono>
#include <list>
#include <new>
#include <optional>
#include <system_error>
#include <thread>
#include <unordered_map>
#include <utility>

#include "peercore/base/mutex.hpp"
#include "peercore/base/signals_blocked.hpp"

namespace peercore::platform {
namespace {

// Polling this many descriptors costs little more than polling one. A caller that spins then need not wait for the
// helper, and the simulator, whose loops have only their inbox, does not depend on the helper's timing.
constexpr std::size_t kFewDescriptors = 8;
// An alarm that is this late means that the process may have been stopped, and the helper with it. A response that came
// in time must still be seen before its timeout.
constexpr std::chrono::milliseconds kStall{50};

// `SystemClock::monotonic` in the form that asio's timers need. On macOS, `steady_clock` is another clock.
struct AlarmClock {
  // NOLINTBEGIN(readability-identifier-naming): the standard's names for the types of a clock
  using duration = std::chrono::nanoseconds;
  using time_point = std::chrono::time_point<AlarmClock, duration>;
  // NOLINTEND(readability-identifier-naming)

  static time_point now() noexcept { return time_point(std::chrono::floor<duration>(SystemClock().monotonic())); }

  // Rounded up, so that an alarm is never early.
  static time_point at(Seconds when) noexcept {
    constexpr Seconds kLatest{4e9};  // fits into `duration`
    return time_point(std::chrono::ceil<duration>(std::clamp(when, Seconds{0}, kLatest)));
  }
};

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

// asio throws where the system fails. Returns false then, with `errno`.
template <class Action>
bool try_asio(Action action) noexcept {
  try {
    action();
    return true;
  } catch (const std::system_error& error) {
    errno = error.code().value();
  } catch (const std::bad_alloc&) {
    errno = ENOMEM;
  }
  return false;
}

// A descriptor in the set. It does not own the descriptor.
struct Watch {
  Watch(asio::io_context& io, int fd) : descriptor(io, fd) {}
  Watch(const Watch&) = delete;
  Watch& operator=(const Watch&) = delete;
  ~Watch() { descriptor.release(); }  // which cancels its waits

  asio::posix::stream_descriptor descriptor;
  std::uint64_t tag = 0;
  std::uint32_t wanted = 0;
  std::uint32_t awaited = 0;  // the events for which a wait has been started
  bool is_candidate = false;
};

// What the loop's thread and the helper share. Only the loop's thread touches asio's descriptors and its timer.
//
// A watch is in  While                                    Until
// `idle_`        asio waits for all its wanted events     a wait ends, or the wanted events change
// `candidates_`  it may be ready                          a `fetch` finds that it is not
//
// The pipe is readable whenever asio may not be waiting for a candidate.
class Watcher {
 public:
  // Throws std::system_error when descriptors or threads run out.
  explicit Watcher(Wakeup ready) : ready_(std::move(ready)) {
    const SignalsBlocked blocked;
    helper_ = std::thread([this] {
      const auto keep_running = asio::make_work_guard(io_);
      io_.run();
    });
  }
  Watcher(const Watcher&) = delete;
  Watcher& operator=(const Watcher&) = delete;
  ~Watcher() {
    io_.stop();
    helper_.join();
  }

  // All that a forked child may do: it has no helper, locks may be held for good, and asio's set is the parent's.
  void close_pipe() noexcept { ready_ = {}; }

  [[nodiscard]] int fd() const noexcept { return ready_.fd(); }

  // Throws as asio does.
  void add(int fd, std::uint32_t events, std::uint64_t tag) PEERCORE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    Watches added;  // a list of its own, so that a failure leaves nothing behind
    const auto watch = added.emplace(added.end(), io_, fd);
    start_waits(*watch, events);
    by_fd_.emplace(fd, watch);
    idle_.splice(idle_.end(), added);
    change(watch, events, tag);
  }

  [[nodiscard]] bool modify(int fd, std::uint32_t events, std::uint64_t tag) PEERCORE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    const auto found = by_fd_.find(fd);
    if (found == by_fd_.end()) {
      errno = ENOENT;
      return false;
    }
    // A wait that is no longer wanted goes on. At worst it causes one needless `fetch`.
    if (!try_asio([&] { start_waits(*found->second, events); })) {
      return false;
    }
    change(found->second, events, tag);
    return true;
  }

  void remove(int fd) PEERCORE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    if (const auto found = by_fd_.extract(fd)) {
      (found.mapped()->is_candidate ? candidates_ : idle_).erase(found.mapped());
    }
  }

  [[nodiscard]] bool set_alarm(Seconds when) noexcept {
    alarm_ = AlarmClock::at(when);
    return try_asio([&] {
      timer_.expires_at(AlarmClock::at(when));
      timer_.async_wait([this](std::error_code error) {
        if (error != asio::error::operation_aborted) {
          const MutexLock lock(mutex_);
          set_readable(true);
        }
      });
    });
  }

  [[nodiscard]] std::size_t fetch(std::span<EventSet::Event> into) PEERCORE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    if (by_fd_.size() <= kFewDescriptors || is_alarm_late_by(kStall)) {
      while (!idle_.empty()) {
        make_candidate(idle_.begin());
      }
    }
    std::size_t found = 0;
    if (!into.empty() && ahead_of_alarm_ == 0 && is_alarm_late_by({})) {
      alarm_.reset();
      ahead_of_alarm_ = candidates_.size();
      into[found++] = {EventSet::kAlarm, kReadable};
    }
    std::size_t left = candidates_.size();
    while (left > 0 && found < into.size()) {
      const std::size_t count = std::min({left, into.size() - found, EventSet::kMaxEvents});
      found += poll_candidates(into.subspan(found, count));
      left -= count;
      ahead_of_alarm_ -= std::min(ahead_of_alarm_, count);
    }
    ahead_of_alarm_ = std::min(ahead_of_alarm_, left);  // some may have been removed
    set_readable(!candidates_.empty() || is_alarm_late_by({}));
    return found;
  }

 private:
  using Watches = std::list<Watch>;  // moving a watch between two lists needs no memory
  using WaitType = asio::posix::stream_descriptor::wait_type;

  // The next `fetch` polls it, and so finds what is ready already without waiting for the helper.
  void change(Watches::iterator watch, std::uint32_t events, std::uint64_t tag) PEERCORE_REQUIRES(mutex_) {
    watch->wanted = events;
    watch->tag = tag;
    make_candidate(watch);
  }

  void make_candidate(Watches::iterator watch) PEERCORE_REQUIRES(mutex_) {
    if (!std::exchange(watch->is_candidate, true)) {
      candidates_.splice(candidates_.end(), idle_, watch);
    }
  }

  // Errors and hang-ups end every kind of wait, so they need their own only if nothing else is wanted.
  void start_waits(Watch& watch, std::uint32_t events) {
    const std::uint32_t missing = (events != 0 ? events : kError) & ~watch.awaited;
    for (const auto& [event, type] :
         {std::pair(kReadable, WaitType::wait_read), std::pair(kWritable, WaitType::wait_write),
          std::pair(kError, WaitType::wait_error)}) {
      if ((missing & event) != 0) {
        const int fd = watch.descriptor.native_handle();
        watch.descriptor.async_wait(type, [this, fd, event = event](std::error_code error) {
          if (error != asio::error::operation_aborted) {
            on_wait_ended(fd, event);  // also after a failure, such as a closed descriptor, which poll() then reports
          }
        });
        watch.awaited |= event;
      }
    }
  }

  // On the helper. `fd` may have been removed meanwhile, or reused, which causes only a needless poll and wait.
  void on_wait_ended(int fd, std::uint32_t event) PEERCORE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    if (const auto found = by_fd_.find(fd); found != by_fd_.end()) {
      // The wait for errors is never repeated. TCP's urgent data ends it too, so a peer could make the loop spin.
      found->second->awaited &= ~event | kError;
      make_candidate(found->second);
      set_readable(true);
    }
  }

  [[nodiscard]] bool is_alarm_late_by(AlarmClock::duration lateness) const noexcept {
    return alarm_ && *alarm_ + lateness <= AlarmClock::now();
  }

  // Polls as many candidates as fit `into`, and returns how many are ready. Those go to the back, for a round robin.
  [[nodiscard]] std::size_t poll_candidates(std::span<EventSet::Event> into) PEERCORE_REQUIRES(mutex_) {
    std::array<pollfd, EventSet::kMaxEvents> buffer;
    const std::span<pollfd> polled = std::span(buffer).first(into.size());
    auto next = candidates_.begin();
    for (pollfd& each : polled) {
      each = to_pollfd(next->descriptor.native_handle(), next->wanted);
      ++next;
    }
    // After a failure none looks ready, and asio names those again that are.
    static_cast<void>(::poll(polled.data(), static_cast<nfds_t>(polled.size()), 0));

    std::size_t found = 0;
    for (const pollfd& each : polled) {
      Watch& watch = candidates_.front();
      if (each.revents != 0) {
        into[found++] = {watch.tag, events_of(each)};
      } else if (try_asio([&] { start_waits(watch, watch.wanted); })) {
        watch.is_candidate = false;
      }
      Watches& list = watch.is_candidate ? candidates_ : idle_;
      list.splice(list.end(), candidates_, candidates_.begin());
    }
    return found;
  }

  void set_readable(bool readable) PEERCORE_REQUIRES(mutex_) {
    if (std::exchange(is_readable_, readable) == readable) {
      return;
    }
    if (readable) {
      ready_.signal();
    } else {
      ready_.clear();
    }
  }

  Wakeup ready_;
  asio::io_context io_;  // before all that use it
  asio::basic_waitable_timer<AlarmClock> timer_{io_};
  std::optional<AlarmClock::time_point> alarm_;  // the loop's thread only
  std::size_t ahead_of_alarm_ = 0;  // candidates to poll before the alarm has its next turn in the round robin

  Mutex mutex_;  // asio's locks may be taken while it is held
  Watches idle_ PEERCORE_GUARDED_BY(mutex_);
  Watches candidates_ PEERCORE_GUARDED_BY(mutex_);
  std::unordered_map<int, Watches::iterator> by_fd_ PEERCORE_GUARDED_BY(mutex_);
  bool is_readable_ PEERCORE_GUARDED_BY(mutex_) = false;  // the state of `ready_`

  std::thread helper_;
};

class AsioSet final : public EventSet {
 public:
  explicit AsioSet(Wakeup ready) : watcher_(std::make_unique<Watcher>(std::move(ready))) {}

  ~AsioSet() override {
    if (::getpid() != process_) {
      // Leaked, with asio's own descriptors. Destroying it would remove the parent's sockets from the shared epoll set.
      watcher_.release()->close_pipe();
    }
  }

  [[nodiscard]] int fd() const noexcept override { return watcher_->fd(); }
  bool add(int fd, std::uint32_t events, std::uint64_t tag) override {
    if ((events & kEdgeTriggered) != 0) {
      errno = EINVAL;
      return false;
    }
    return try_asio([&] { watcher_->add(fd, events, tag); });
  }
  bool modify(int fd, std::uint32_t events, std::uint64_t tag) noexcept override {
    return watcher_->modify(fd, events, tag);
  }
  void remove(int fd) noexcept override { watcher_->remove(fd); }
  bool set_alarm(Seconds when) noexcept override { return watcher_->set_alarm(when); }
  std::size_t fetch(std::span<Event> into) noexcept override { return watcher_->fetch(into); }

 private:
  std::unique_ptr<Watcher> watcher_;
  pid_t process_ = ::getpid();
};

}  // namespace

std::unique_ptr<EventSet> EventSet::create() {
  Wakeup ready = Wakeup::create();
  std::unique_ptr<EventSet> set;
  const bool is_made = ready.is_open() && try_asio([&] { set = std::make_unique<AsioSet>(std::move(ready)); });
  return is_made ? std::move(set) : nullptr;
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
