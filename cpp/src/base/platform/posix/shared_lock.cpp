// macOS has no robust mutex. The lock is a `flock`, which the kernel releases when its holder dies, and a "held" flag
// in the shared memory, which then stays set. It needs a file of its own, because the callers `flock` the mapped one.
//
// A `flock` belongs to an open file, which threads and forked children would share. The lock file is therefore opened
// for each use. That also lets it be removed, as the cleaner of /tmp does.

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
  FileLock(HeldFlag& held, FileDescriptor mapped, std::string path) noexcept
      : held_(held), mapped_(std::move(mapped)), path_(std::move(path)) {
    ::fstat(mapped_.get(), &mapped_status_);
  }

  // A daemon closes all descriptors after its fork, and reuses their numbers.
  ~FileLock() override {
    struct stat now {};
    if (::fstat(mapped_.get(), &now) != 0 || now.st_dev != mapped_status_.st_dev ||
        now.st_ino != mapped_status_.st_ino) {
      static_cast<void>(mapped_.release());
    }
  }

  void initialize() noexcept override { held_ = 0; }

  Locked lock(std::chrono::seconds timeout) noexcept override {
    constexpr std::chrono::microseconds kMaxPause{500};
    const auto deadline = std::chrono::steady_clock::now() + timeout;
    for (std::chrono::microseconds pause{10};; pause = std::min(2 * pause, kMaxPause)) {
      const Locked locked = try_lock();
      if (locked != Locked::timed_out || std::chrono::steady_clock::now() >= deadline) {
        return locked;
      }
      std::this_thread::sleep_for(pause);
    }
  }

  void unlock() noexcept override {
    const FileDescriptor file(locked_fd_);
    held_ = 0;
    ::flock(file.get(), LOCK_UN);  // closing is not enough if another thread has forked meanwhile
  }

 private:
  [[nodiscard]] Locked try_lock() noexcept {
    // Anybody can plant a file or a symlink in /tmp, and would then be able to hold the lock or to remove it.
    FileDescriptor file(::open(path_.c_str(), O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, S_IRUSR | S_IWUSR));
    if (!file.is_open()) {
      return Locked::failed;
    }
    const bool is_locked = ::flock(file.get(), LOCK_EX | LOCK_NB) == 0;
    struct stat status {};
    if ((!is_locked && errno != EWOULDBLOCK) || ::fstat(file.get(), &status) != 0) {
      return Locked::failed;
    }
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

  HeldFlag& held_;
  FileDescriptor mapped_;  // on macOS a mapping does not keep the caller's `flock` alive
  struct stat mapped_status_ {};
  std::string path_;
  int locked_fd_ = -1;  // only the holder uses it
};

}  // namespace

std::unique_ptr<SharedLock> SharedLock::create(std::span<std::byte, kBytes> state, int fd, const std::string& path) {
  FileDescriptor mapped(::fcntl(fd, F_DUPFD_CLOEXEC, 0));
  if (!mapped.is_open()) {
    return nullptr;
  }
  return std::make_unique<FileLock>(*reinterpret_cast<HeldFlag*>(state.data()), std::move(mapped), path + ".lock");
}

}  // namespace peercore::platform
