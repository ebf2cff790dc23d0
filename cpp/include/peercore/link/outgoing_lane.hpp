#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <string_view>

#include "peercore/link/byte_queue.hpp"
#include "peercore/link/message_format.hpp"
#include "peercore/link/violation.hpp"

namespace peercore::link {

/// Positions in a lane count its bytes from the session's beginning. Nobody gets near this one.
inline constexpr std::uint64_t kLastPosition = std::uint64_t{1} << 62U;

/// The sending end of a lane: a stream of messages, kept until the peer has taken them. Not thread-safe.
///
/// Positions are counted in bytes, so that nothing has to be remembered for each message and credit is one addition.
class OutgoingLane {
 public:
  explicit OutgoingLane(BlockPool& pool) noexcept : queue_(pool) {}

  /// Copies the message, but for its tail, and returns where it ends. `awaited` as in `SendOptions`.
  std::uint64_t push(const MessageHead& head, bool awaited);
  /// Somebody waits for the acknowledgement of all that was pushed.
  void await_all() noexcept { awaited_end_ = end_; }
  /// As `Session::withdraw`.
  void withdraw(const Place& place);
  /// The peer has taken everything up to here: the front of what is kept.
  [[nodiscard]] std::uint64_t acknowledged() const noexcept { return end_ - queue_.size(); }
  [[nodiscard]] std::uint64_t end() const noexcept { return end_; }
  [[nodiscard]] std::size_t waiting() const noexcept { return queue_.size(); }
  /// Of that, what no link has carried yet.
  [[nodiscard]] std::size_t unsent() const noexcept { return queue_.unread(); }

  /// Up to where the last link has carried the lane.
  [[nodiscard]] std::uint64_t sent() const noexcept { return end_ - queue_.unread(); }
  /// Bytes that may go now.
  [[nodiscard]] std::size_t ready() const noexcept {
    const std::uint64_t until = allowed_ < last_ ? allowed_ : last_;
    const std::uint64_t limit = until < end_ ? until : end_;
    return limit > sent() ? static_cast<std::size_t>(limit - sent()) : 0;
  }
  /// Whether the peer lets so many more come, behind all that waits.
  [[nodiscard]] bool allows(std::size_t bytes) const noexcept { return end_ + bytes <= allowed_; }
  /// How many of the ready bytes are best taken for a frame that has room for `most`.
  [[nodiscard]] std::size_t portion(std::size_t most) noexcept;
  struct Taken {
    std::string_view bytes;  ///< in `out`, or where they lie until they are acknowledged
    bool awaited = false;    ///< somebody waits for a message that ends among them
  };
  /// Takes the next `size` bytes, which are ready. Few are copied to `out`; many stay where they are if they lie in one
  /// piece.
  [[nodiscard]] Taken take(char* out, std::size_t size) noexcept;

  /// A link begins to carry the lane: `at` is what the peer has received, `window` what it allows beyond.
  [[nodiscard]] Violation resume(std::uint64_t taken, std::uint64_t at, std::uint64_t window) noexcept;
  /// The link that carried the lane has ended.
  void stop() noexcept { allowed_ = 0; }
  /// Forgets everything; positions begin anew.
  void restart() noexcept {
    queue_.drop_all();
    withdrawn_.clear();
    end_ = furthest_ = allowed_ = awaited_end_ = 0;
    last_ = kLastPosition;
  }
  /// The peer has taken so many more bytes, all of them of whole messages. If not, the whole ones among them are gone.
  [[nodiscard]] Violation acknowledge(std::uint64_t bytes) noexcept;
  /// It allows so many more.
  [[nodiscard]] Violation allow(std::uint64_t bytes) noexcept;

  /// What is pushed from now on waits for the next link.
  void close() noexcept { last_ = end_; }
  /// Everything up to `close` was taken.
  [[nodiscard]] bool drained() const noexcept { return acknowledged() >= last_; }

 private:
  [[nodiscard]] Violation drop_messages(std::uint64_t bytes) noexcept;

  ByteQueue queue_;
  /// Where a withdrawn message's body begins -> what is written there before a link carries that byte.
  std::map<std::uint64_t, std::array<char, 3>> withdrawn_;
  std::uint64_t end_ = 0;
  std::uint64_t furthest_ = 0;  ///< sent over any link
  std::uint64_t allowed_ = 0;
  std::uint64_t last_ = kLastPosition;
  std::uint64_t awaited_end_ = 0;  ///< of the last message that somebody waits for
};

}  // namespace peercore::link
