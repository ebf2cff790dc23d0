#pragma once

#include <chrono>
#include <cstddef>
#include <memory>
#include <span>

#include "peercore/base/result.hpp"

namespace peercore {

/// A file that several processes map, with one lock that the kernel releases when its holder dies.
///
/// Thread-safe, and a forked child may go on using it. The file is sparse: pages cost memory once they are reserved.
class SharedFile {
 public:
  /// Bytes before `contents`.
  static constexpr std::size_t kLockBytes = 64;

  /// Maps an open file, which the caller may close afterwards. An empty one is first sized for `content_bytes`.
  [[nodiscard]] static Result<std::unique_ptr<SharedFile>> map(int fd, std::size_t content_bytes);

  SharedFile(const SharedFile&) = delete;
  SharedFile& operator=(const SharedFile&) = delete;
  ~SharedFile();

  [[nodiscard]] std::span<std::byte> contents() const noexcept { return memory_.subspan(kLockBytes); }

  /// Backs a part of the file with memory. False if the file system is full, where a write would end in SIGBUS.
  [[nodiscard]] static bool reserve(std::span<std::byte> part) noexcept;

  /// Precondition: no other process uses the file yet.
  void create_lock() noexcept;

  enum class Locked {
    yes,
    holder_died,  ///< the caller has the lock, and the contents may be half changed
    timed_out,
  };
  [[nodiscard]] Locked lock(std::chrono::seconds timeout) noexcept;
  void unlock() noexcept;

 private:
  explicit SharedFile(std::span<std::byte> memory) noexcept : memory_(memory) {}

  std::span<std::byte> memory_;
};

}  // namespace peercore
