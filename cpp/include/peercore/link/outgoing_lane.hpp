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

/// Lane positions count bytes from the start of the session, and never come near this.
inline constexpr std::uint64_t kMaxPosition = std::uint64_t{1} << 62U;

/// The sending end of a lane: keeps messages until they are acknowledged. Positions are byte offsets, so there is no
/// per-message state. Not thread-safe.
class OutgoingLane {
 public:
  explicit OutgoingLane(BlockPool& pool) noexcept : queue_(pool) {}

  /// Copies the message, except for its tail, and returns its end position. `awaited` as in `SendOptions`.
  std::uint64_t push(const MessageHead& head, bool awaited);
  /// Requests an immediate acknowledgement of everything pushed.
  void await_all() noexcept { awaited_end_ = end_; }
  /// As `Session::withdraw`.
  void withdraw(const Place& place);
  [[nodiscard]] std::uint64_t acknowledged() const noexcept { return end_ - queue_.size(); }
  [[nodiscard]] std::uint64_t end() const noexcept { return end_; }
  [[nodiscard]] std::size_t waiting() const noexcept { return queue_.size(); }
  [[nodiscard]] std::size_t unsent() const noexcept { return queue_.unread(); }

  /// The position up to which the current or last link has sent.
  [[nodiscard]] std::uint64_t sent() const noexcept { return end_ - queue_.unread(); }
  /// Unsent bytes that the peer's credit covers.
  [[nodiscard]] std::size_t ready() const noexcept {
    const std::uint64_t until = allowed_ < last_ ? allowed_ : last_;
    const std::uint64_t limit = until < end_ ? until : end_;
    return limit > sent() ? static_cast<std::size_t>(limit - sent()) : 0;
  }
  /// Whether the credit covers `bytes` more than is queued.
  [[nodiscard]] bool allows(std::size_t bytes) const noexcept { return end_ + bytes <= allowed_; }
  /// How many ready bytes to put into a frame of at most `max`.
  [[nodiscard]] std::size_t portion(std::size_t max) noexcept;
  struct Taken {
    std::string_view bytes;  ///< in `out`, or in the queue until acknowledged
    bool awaited = false;    ///< an awaited message ends in them
  };
  /// Takes `size` ready bytes: large contiguous runs in place, others copied to `out`.
  [[nodiscard]] Taken take(char* out, std::size_t size) noexcept;

  /// Starts on a new link. `at`: what the peer has received; `window`: its credit beyond that.
  [[nodiscard]] Violation resume(std::uint64_t taken, std::uint64_t at, std::uint64_t window) noexcept;
  /// The link that carried the lane has ended.
  void stop() noexcept { allowed_ = 0; }
  /// Drops everything and resets the positions.
  void restart() noexcept {
    queue_.drop_all();
    withdrawn_.clear();
    end_ = furthest_ = allowed_ = awaited_end_ = 0;
    last_ = kMaxPosition;
  }
  /// Drops acknowledged messages. A violation unless `bytes` ends on a message boundary.
  [[nodiscard]] Violation acknowledge(std::uint64_t bytes) noexcept;
  /// Adds credit.
  [[nodiscard]] Violation allow(std::uint64_t bytes) noexcept;

  /// Messages pushed from now on wait for the next link.
  void close() noexcept { last_ = end_; }
  /// Everything up to `close` is acknowledged.
  [[nodiscard]] bool drained() const noexcept { return acknowledged() >= last_; }

 private:
  [[nodiscard]] Violation drop_messages(std::uint64_t bytes) noexcept;

  ByteQueue queue_;
  /// Withdrawn messages: body position -> the bytes to overwrite it with before sending.
  std::map<std::uint64_t, std::array<char, 3>> withdrawn_;
  std::uint64_t end_ = 0;
  std::uint64_t furthest_ = 0;  ///< sent over any link
  std::uint64_t allowed_ = 0;
  std::uint64_t last_ = kMaxPosition;
  std::uint64_t awaited_end_ = 0;  ///< end of the last awaited message
};

}  // namespace peercore::link
