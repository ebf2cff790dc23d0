#pragma once

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string_view>
#include <utility>

#include "peercore/net/file_descriptor.hpp"
#include "peercore/net/system_calls.hpp"

namespace peercore::net {

/// Memory that two processes share, with a queue of bytes for each direction. Neither makes a system call to use it;
/// who has nothing to do says so with `wait`, and is to be woken up when `write` or `take_out` of the other tells.
///
/// What the other side can do wrong, or on purpose, ends in an answer of `std::nullopt`: this side's own positions are
/// kept outside of the memory. Bytes that are looked at in place may change meanwhile.
///
/// Thread safety: each side belongs to one thread. Ownership: the memory goes when both sides have gone.
class SharedChannel {
 public:
  /// Bytes that wait in one direction at most.
  static constexpr std::size_t kCapacity = std::size_t{128} << 10U;

  struct Written {
    std::size_t bytes = 0;
    bool wake = false;  ///< the other side waits for bytes, and has to be woken up
  };

  /// Makes the memory, which `memory` then stands for; the other side opens that. Null when there is none to be had.
  [[nodiscard]] static std::unique_ptr<SharedChannel> create(SystemCalls& calls, FileDescriptor& memory);
  /// Null unless `memory` comes from `create`: nobody can take it away while it is in use.
  [[nodiscard]] static std::unique_ptr<SharedChannel> open(const FileDescriptor& memory);
  SharedChannel(const SharedChannel&) = delete;
  SharedChannel& operator=(const SharedChannel&) = delete;
  ~SharedChannel();

  /// What there is to read, in one piece. It stays until `take_out`.
  [[nodiscard]] std::optional<std::string_view> read() const noexcept;
  /// Gives up so many bytes of that. True: the other side waits for room, and has to be woken up.
  [[nodiscard]] bool take_out(std::size_t bytes) noexcept;
  /// Where the next bytes go, in one piece.
  [[nodiscard]] std::optional<std::span<char>> room() const noexcept;
  /// Hands over so many bytes of that. True: the other side waits for bytes, and has to be woken up.
  [[nodiscard]] bool put_in(std::size_t bytes) noexcept;
  /// Puts in as much of `bytes` as there is room for.
  [[nodiscard]] std::optional<Written> write(std::string_view bytes) noexcept;

  /// Whether there is something to read, for who is `reading`, or room for what the last `write` did not get in. True
  /// as well when the other side has broken its word: `read` and `write` tell.
  [[nodiscard]] bool has_news(bool reading) const noexcept {
    return (reading && readable()) || (blocked_ && writable());
  }
  [[nodiscard]] bool readable() const noexcept { return theirs_->written.load(std::memory_order_acquire) != read_; }
  [[nodiscard]] bool writable() const noexcept {
    return written_ - theirs_->read.load(std::memory_order_acquire) != kCapacity;
  }

  /// Whether more is likely to follow at once: true once after much was read, and while something waits for room.
  [[nodiscard]] bool take_flood() noexcept { return std::exchange(flood_, false) || blocked_; }

  /// Asks to be woken up when there are news. False: there are now, and nobody will.
  [[nodiscard]] bool wait(bool reading) noexcept;
  /// Takes that back.
  void wait_no_more() noexcept;

 private:
  /// What one side tells the other: how many bytes it has written and read since the beginning, and what it waits for.
  /// On a line of its own: one look tells everything.
  struct alignas(128) Side {
    std::atomic<std::uint64_t> written;
    std::atomic<std::uint64_t> read;
    std::atomic<std::uint32_t> waits_for;
  };
  static_assert(std::atomic<std::uint64_t>::is_always_lock_free && std::atomic<std::uint32_t>::is_always_lock_free);
  /// The memory: both sides, up to a border of pages, then what each has written. This process has each queue twice,
  /// one behind the other, so that whatever goes round its end is in one piece.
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
  bool flood_ = false;    ///< much was read
  bool blocked_ = false;  ///< more was to be written than there was room for
};

}  // namespace peercore::net
