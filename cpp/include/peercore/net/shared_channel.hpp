#pragma once

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string_view>
#include <utility>

#include "peercore/base/file_descriptor.hpp"
#include "peercore/net/system_calls.hpp"

namespace peercore::net {

/// Two ring buffers in memory shared by two processes, one for each direction. An idle side calls `wait`; the other
/// side's operations then report that it must be woken.
///
/// The peer process is untrusted: this side's positions are kept outside the memory, corruption yields nullopt, and
/// bytes read in place may change meanwhile. Each side belongs to one thread.
class SharedChannel {
 public:
  /// The buffer's size in each direction.
  static constexpr std::size_t kCapacity = std::size_t{128} << 10U;

  struct Written {
    std::size_t bytes = 0;
    bool wake = false;  ///< the peer must be woken
  };

  /// Creates the memory and sets `memory` to its descriptor, for the peer to `open`. Null on failure.
  [[nodiscard]] static std::unique_ptr<SharedChannel> create(SystemCalls& calls, FileDescriptor& memory);
  /// Null unless `memory` has the right size and is sealed against shrinking.
  [[nodiscard]] static std::unique_ptr<SharedChannel> open(const FileDescriptor& memory);
  SharedChannel(const SharedChannel&) = delete;
  SharedChannel& operator=(const SharedChannel&) = delete;
  ~SharedChannel();

  /// The readable bytes, contiguous; valid until `consume`.
  [[nodiscard]] std::optional<std::string_view> read() const noexcept;
  /// True if the peer waits for space and must be woken.
  [[nodiscard]] bool consume(std::size_t bytes) noexcept;
  /// The writable space, contiguous.
  [[nodiscard]] std::optional<std::span<char>> room() const noexcept;
  /// Commits bytes written to `room`. True if the peer waits for data and must be woken.
  [[nodiscard]] bool publish(std::size_t bytes) noexcept;
  /// Copies as much as fits.
  [[nodiscard]] std::optional<Written> write(std::string_view bytes) noexcept;

  /// Whether there is data (if `reading`) or space after a short `write`. Also true on corruption.
  [[nodiscard]] bool is_ready(bool reading) const noexcept {
    return (reading && readable()) || (blocked_ && writable());
  }
  [[nodiscard]] bool readable() const noexcept { return theirs_->written.load(std::memory_order_acquire) != read_; }
  [[nodiscard]] bool writable() const noexcept {
    return written_ - theirs_->read.load(std::memory_order_acquire) != kCapacity;
  }

  /// Whether more is likely to follow at once: once after a large read, and while a write is blocked.
  [[nodiscard]] bool take_burst() noexcept { return std::exchange(burst_, false) || blocked_; }

  /// Asks to be woken when ready. False if it is ready now.
  [[nodiscard]] bool wait(bool reading) noexcept;
  void cancel_wait() noexcept;

 private:
  /// One side's positions and wait flags, on their own cache line.
  struct alignas(128) Side {
    std::atomic<std::uint64_t> written;
    std::atomic<std::uint64_t> read;
    std::atomic<std::uint32_t> waits_for;
  };
  static_assert(std::atomic<std::uint64_t>::is_always_lock_free && std::atomic<std::uint32_t>::is_always_lock_free);
  /// Layout: both Sides, padded to a page boundary, then the two rings. Each ring is mapped twice in a row, so that
  /// data which wraps around is contiguous.
  static constexpr std::size_t kSidesBytes = std::size_t{64} << 10U;
  static constexpr std::size_t kBytes = kSidesBytes + 2 * kCapacity;
  static constexpr std::size_t kMappedBytes = kSidesBytes + 4 * kCapacity;

  SharedChannel(char* memory, std::size_t side) noexcept
      : memory_(memory),
        ours_(reinterpret_cast<Side*>(memory) + side),
        theirs_(reinterpret_cast<Side*>(memory) + (1 - side)),
        outgoing_(memory + kSidesBytes + 2 * kCapacity * side),
        incoming_(memory + kSidesBytes + 2 * kCapacity * (1 - side)) {}
  [[nodiscard]] static std::unique_ptr<SharedChannel> map(const FileDescriptor& memory, std::size_t side);
  [[nodiscard]] bool is_awaited(std::uint32_t what) noexcept;

  char* memory_;
  Side* ours_;
  Side* theirs_;
  char* outgoing_;
  const char* incoming_;
  std::uint64_t written_ = 0;
  std::uint64_t read_ = 0;
  bool burst_ = false;    ///< the last read was large
  bool blocked_ = false;  ///< the last write was short
};

}  // namespace peercore::net
