// macOS has no robust mutex. The lock is a `flock`, which the kernel releases when its holder dies, and a "held" flag
// in the shared memory, which then stays set. It needs a file of its own, because the callers `flock` the mapped one.
//
// A `flock` belongs to an open file, which threads and forked children would share. The lock file is therefore opened
// for each use. So all processes also agree on a new one after the cleaner of /tmp has removed an idle one.

#include "peercore/base/platform/shared_lock.hpp"

#include <fcntl.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <cerrno>
#include <cstdint>
#include <thread>
#include <utility>

#include "peercore/base/file_descriptor.hpp"

namespace peercore::platform {
namespace {

using HeldFlag = std::atomic<std::uint32_t>;
static_assert(HeldFlag::is_always_lock_free);

class FileLock final : public SharedLock {
 public:
  FileLock(HeldFlag& held, int mapped, std::string path) noexcept
      : held_(held), mapped_(mapped), path_(std::move(path)) {
    ::fstat(mapped_, &mapped_status_);
    keep_spare();
  }

  ~FileLock() override {
    close_copy(spare_);
    close_copy(mapped_);
  }

  void initialize() noexcept override { held_ = 0; }

  Locked lock(std::chrono::seconds timeout) noexcept override {
    constexpr std::chrono::microseconds kMaxPause{500};
    const auto deadline = std::chrono::steady_clock::now() + timeout;
    for (std::chrono::microseconds pause{10};; pause = std::min(2 * pause, kMaxPause)) {
      const Locked locked = try_lock();
      if (locked != Locked::timed_out) {
        return locked;
      }
      keep_spare();
      if (std::chrono::steady_clock::now() >= deadline) {
        return locked;
      }
      std::this_thread::sleep_for(pause);
    }
  }

  void unlock() noexcept override {
    const int file = locked_fd_;
    held_ = 0;
    ::flock(file, LOCK_UN);  // closing is not enough if another thread has forked meanwhile
    ::close(file);
    keep_spare();
  }

 private:
  [[nodiscard]] Locked try_lock() noexcept {
    FileDescriptor file(open_lock_file());
    if (!file.is_open() && errno == EMFILE) {
      close_copy(spare_.exchange(-1));
      file.reset(open_lock_file());
    }
    if (!file.is_open()) {
      return Locked::failed;
    }
    const bool is_locked = ::flock(file.get(), LOCK_EX | LOCK_NB) == 0;
    struct stat status{};
    if ((!is_locked && errno != EWOULDBLOCK) || ::fstat(file.get(), &status) != 0) {
      return Locked::failed;
    }
    // Anybody can plant a file in /tmp, and would then be able to hold the lock or to remove it.
    if (status.st_uid != mapped_status_.st_uid || (status.st_mode & (S_IRWXG | S_IRWXO)) != 0) {
      errno = EACCES;
      return Locked::failed;
    }
    if (!is_locked || status.st_nlink == 0) {  // a removed file keeps nobody out
      return Locked::timed_out;
    }
    const bool was_held = held_.exchange(1) != 0;
    locked_fd_ = file.release();
    return was_held ? Locked::holder_died : Locked::yes;
  }

  [[nodiscard]] int open_lock_file() const noexcept {
    return ::open(path_.c_str(), O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, S_IRUSR | S_IWUSR);
  }

  void keep_spare() noexcept {
    if (spare_ < 0) {
      close_copy(spare_.exchange(::fcntl(mapped_, F_DUPFD_CLOEXEC, 0)));
    }
  }

  // Only if it still is a descriptor of the mapped file. A daemon closes all descriptors, and reuses their numbers.
  void close_copy(int fd) const noexcept {
    struct stat now{};
    if (::fstat(fd, &now) == 0 && now.st_dev == mapped_status_.st_dev && now.st_ino == mapped_status_.st_ino) {
      ::close(fd);
    }
  }

  HeldFlag& held_;
  int mapped_;                  // on macOS a mapping does not keep the caller's `flock` alive
  std::atomic<int> spare_{-1};  // a copy of it, which makes room for the lock file when descriptors run out
  struct stat mapped_status_{};
  std::string path_;
  int locked_fd_ = -1;  // only the holder uses it
};

}  // namespace

std::unique_ptr<SharedLock> SharedLock::create(std::span<std::byte, kBytes> state, int fd, const std::string& path) {
  const int mapped = ::fcntl(fd, F_DUPFD_CLOEXEC, 0);
  if (mapped < 0) {
    return nullptr;
  }
  return std::make_unique<FileLock>(*reinterpret_cast<HeldFlag*>(state.data()), mapped, lock_path(path));
}

}  // namespace peercore::platform
