#pragma once

#include <chrono>
#include <cstddef>
#include <memory>
#include <span>
#include <string>

namespace peercore::platform {

/// A mutex for the threads of all processes that map one file. The kernel releases it when its holder dies.
///
/// Thread-safe, and a forked child may go on using it. The two builds lock differently, and must not share a file.
class SharedLock {
 public:
  static constexpr std::size_t kBytes = 64;

  enum class Locked {
    yes,
    holder_died,  ///< the caller has the lock, and the contents may be half changed
    timed_out,
    failed,  ///< with `errno`: the POSIX build could not open its lock file
  };

  /// `state` is in the mapping of the file `fd`, which is at `path`. The POSIX build creates `lock_path(path)`.
  /// A `flock` on `fd` lasts as long as both the mapping and this object. Null, with `errno`, when descriptors run out.
  [[nodiscard]] static std::unique_ptr<SharedLock> create(std::span<std::byte, kBytes> state, int fd,
                                                          const std::string& path);

  [[nodiscard]] static std::string lock_path(const std::string& path) { return path + ".lock"; }

  SharedLock() = default;
  SharedLock(const SharedLock&) = delete;
  SharedLock& operator=(const SharedLock&) = delete;
  virtual ~SharedLock() = default;

  /// Precondition: no other process uses the file yet.
  virtual void initialize() noexcept = 0;
  [[nodiscard]] virtual Locked lock(std::chrono::seconds timeout) noexcept = 0;
  virtual void unlock() noexcept = 0;
};

}  // namespace peercore::platform
