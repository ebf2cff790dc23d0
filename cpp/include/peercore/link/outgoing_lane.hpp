#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <string_view>
#include <vector>

#include "peercore/link/byte_queue.hpp"
#include "peercore/link/message_format.hpp"
#include "peercore/link/violation.hpp"

namespace peercore::link {

/// Lane positions count bytes from the start of the session, and never come near this.
inline constexpr std::uint64_t kMaxPosition = std::uint64_t{1} << 62U;

/// How a message may be compressed while it is sent.
enum class Compress : std::uint8_t {
  never,
  alone,
  shared,  ///< together with other messages
};

/// The sending end of a lane: keeps messages until they are acknowledged. Positions are byte offsets, so there is no
/// per-message state. A cancelled message leaves a hole, which positions here count and those on the wire do not. Not
/// thread-safe.
class OutgoingLane {
 public:
  explicit OutgoingLane(BlockPool& pool) noexcept : queue_(pool) {}

  /// Copies the message, except for its tail, and returns its end position. `awaited` as in `SendOptions`.
  std::uint64_t push(const MessageHead& head, bool awaited, Compress compress = Compress::never);
  /// Requests an immediate acknowledgement of everything pushed.
  void await_all() noexcept { awaited_end_ = end_; }
  /// As `Session::cancel`.
  bool cancel(const Place& place);
  /// As `Session::withdraw`.
  void withdraw(const Place& place);
  /// `acknowledged` on the wire.
  [[nodiscard]] std::uint64_t first() const noexcept { return acknowledged() - dropped_holes_; }
  [[nodiscard]] std::uint64_t acknowledged() const noexcept { return end_ - queue_.size(); }
  [[nodiscard]] std::uint64_t end() const noexcept { return end_; }
  [[nodiscard]] std::size_t waiting() const noexcept { return queue_.size(); }
  [[nodiscard]] std::size_t unsent() const noexcept { return queue_.unread(); }

  /// The position up to which the current or last link has sent.
  [[nodiscard]] std::uint64_t sent() const noexcept { return end_ - queue_.unread(); }
  /// The position up to which any link has sent.
  [[nodiscard]] std::uint64_t furthest() const noexcept { return furthest_ > sent() ? furthest_ : sent(); }
  /// Unsent bytes that the peer's credit covers.
  [[nodiscard]] std::size_t ready() const noexcept {
    const std::uint64_t until = allowed_ < last_ ? allowed_ : last_;
    const std::uint64_t limit = until < end_ ? until : end_;
    return limit > sent() ? static_cast<std::size_t>(limit - sent()) : 0;
  }
  /// Whether the credit covers `bytes` more than is queued.
  [[nodiscard]] bool allows(std::size_t bytes) const noexcept { return end_ + bytes <= allowed_; }
  /// The next unsent bytes that are compressed in the same way.
  struct Run {
    Compress compress;
    std::uint64_t start;  ///< identifies the message, if it is compressed alone
    std::uint64_t end;
  };
  [[nodiscard]] Run run() const noexcept;
  /// How many ready bytes to put into a frame of at most `max`.
  [[nodiscard]] std::size_t portion(std::size_t max) noexcept;
  struct Taken {
    std::string_view bytes;  ///< in `out`, or in the queue until acknowledged
    bool awaited = false;    ///< an awaited message ends in them
  };
  /// Takes `size` ready bytes: large contiguous runs in place, others copied to `out`.
  [[nodiscard]] Taken take(char* out, std::size_t size) noexcept;

  /// Starts on a new link. `at`: what the peer has received, on the wire; `window`: its credit beyond that.
  [[nodiscard]] Violation resume(std::uint64_t taken, std::uint64_t at, std::uint64_t window) noexcept;
  /// The link that carried the lane has ended.
  void stop() noexcept { allowed_ = 0; }
  /// Drops everything and resets the positions.
  void restart() noexcept {
    drop_all();
    end_ = furthest_ = allowed_ = awaited_end_ = dropped_holes_ = 0;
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
  void drop_all() noexcept;
  /// The position `bytes` on the wire after `from`, and after any holes there.
  [[nodiscard]] std::uint64_t advance(std::uint64_t from, std::uint64_t bytes) const noexcept;
  void pass_holes() noexcept;

  ByteQueue queue_;
  /// Withdrawn messages: body position -> the bytes to overwrite it with before sending.
  std::map<std::uint64_t, std::array<char, 3>> withdrawn_;
  /// Start -> size. Neither `sent` nor `acknowledged` ever rests at the start of one.
  std::map<std::uint64_t, std::uint64_t> holes_;
  std::vector<Run> compressible_;  ///< in order; the first ones may be acknowledged
  std::uint64_t dropped_holes_ = 0;
  std::uint64_t end_ = 0;
  std::uint64_t furthest_ = 0;  ///< sent over any link
  std::uint64_t allowed_ = 0;
  std::uint64_t last_ = kMaxPosition;
  std::uint64_t awaited_end_ = 0;  ///< end of the last awaited message
};

}  // namespace peercore::link
