#include "peercore/base/platform/shared_lock.hpp"

#include <pthread.h>

#include <cerrno>
#include <ctime>

namespace peercore::platform {
namespace {

static_assert(sizeof(pthread_mutex_t) <= SharedLock::kBytes);

class RobustMutex final : public SharedLock {
 public:
  explicit RobustMutex(pthread_mutex_t* mutex) noexcept : mutex_(mutex) {}

  void initialize() noexcept override {
    pthread_mutexattr_t attributes;
    ::pthread_mutexattr_init(&attributes);
    ::pthread_mutexattr_setpshared(&attributes, PTHREAD_PROCESS_SHARED);
    ::pthread_mutexattr_setrobust(&attributes, PTHREAD_MUTEX_ROBUST);
    ::pthread_mutex_init(mutex_, &attributes);
    ::pthread_mutexattr_destroy(&attributes);
  }

  Locked lock(std::chrono::seconds timeout) noexcept override {
    // In slices: a waiter that is killed just as it is woken can take the wake-up of the others with it.
    constexpr std::chrono::milliseconds kSlice{10};
    int status = ::pthread_mutex_trylock(mutex_);
    for (auto slices = timeout / kSlice; slices > 0 && (status == EBUSY || status == ETIMEDOUT); --slices) {
      const auto end = std::chrono::system_clock::now().time_since_epoch() + kSlice;
      const auto seconds = std::chrono::floor<std::chrono::seconds>(end);
      const timespec deadline{seconds.count(), std::chrono::nanoseconds(end - seconds).count()};
      status = ::pthread_mutex_timedlock(mutex_, &deadline);
    }
    if (status == EOWNERDEAD) {
      ::pthread_mutex_consistent(mutex_);  // if this process dies too, the next one is told the same
      return Locked::holder_died;
    }
    return status == 0 ? Locked::yes : Locked::timed_out;
  }

  void unlock() noexcept override { ::pthread_mutex_unlock(mutex_); }

 private:
  pthread_mutex_t* mutex_;
};

}  // namespace

// The mapping keeps the file open, and with it a `flock`.
std::unique_ptr<SharedLock> SharedLock::create(std::span<std::byte, kBytes> state, int /*fd*/,
                                               const std::string& /*path*/) {
  return std::make_unique<RobustMutex>(reinterpret_cast<pthread_mutex_t*>(state.data()));
}

}  // namespace peercore::platform
