#pragma once

#include <chrono>
#include <cstddef>
#include <memory>
#include <span>
#include <string>

#include "peercore/base/platform/shared_lock.hpp"
#include "peercore/base/result.hpp"

namespace peercore {

/// A file that several processes map, with one lock that the kernel releases when its holder dies.
///
/// Thread-safe, and a forked child may go on using it. The file is sparse: pages cost memory once they are reserved.
class SharedFile {
 public:
  /// Bytes before `contents`.
  static constexpr std::size_t kLockBytes = platform::SharedLock::kBytes;

  /// Maps the open file at `path`. An empty one is first sized for `content_bytes`. The caller may close `fd`
  /// afterwards, and a `flock` on it then lasts as long as this object.
  [[nodiscard]] static Result<std::unique_ptr<SharedFile>> map(int fd, const std::string& path,
                                                               std::size_t content_bytes);

  SharedFile(const SharedFile&) = delete;
  SharedFile& operator=(const SharedFile&) = delete;
  ~SharedFile();

  [[nodiscard]] std::span<std::byte> contents() const noexcept { return memory_.subspan(kLockBytes); }

  /// Backs a part of the file with memory. False if the file system is full, where a write would end in SIGBUS.
  [[nodiscard]] static bool reserve(std::span<std::byte> part) noexcept;

  /// Precondition: no other process uses the file yet.
  void create_lock() noexcept { lock_->initialize(); }

  using Locked = platform::SharedLock::Locked;
  [[nodiscard]] Locked lock(std::chrono::seconds timeout) noexcept { return lock_->lock(timeout); }
  void unlock() noexcept { lock_->unlock(); }

 private:
  explicit SharedFile(std::span<std::byte> memory) noexcept : memory_(memory) {}

  std::span<std::byte> memory_;
  std::unique_ptr<platform::SharedLock> lock_;
};

}  // namespace peercore
