#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>

#include "peercore/base/large_memory.hpp"
#include "peercore/link/message.hpp"
#include "peercore/link/message_format.hpp"
#include "peercore/link/tail_allocator.hpp"
#include "peercore/link/varint.hpp"
#include "peercore/link/violation.hpp"

namespace peercore::link {

/// A shared memory limit.
class Budget {
 public:
  explicit Budget(std::size_t limit) noexcept : limit_(limit) {}

  [[nodiscard]] bool take(std::size_t bytes) noexcept {
    if (bytes > limit_ - used_) {
      return false;
    }
    used_ += bytes;
    return true;
  }
  void give(std::size_t bytes) noexcept { used_ -= bytes; }
  [[nodiscard]] std::size_t used() const noexcept { return used_; }

 private:
  std::size_t limit_;
  std::size_t used_ = 0;
};

/// The receiving end of a lane: splits the stream into messages and grants credit. Not thread-safe. Buffers at most one
/// incomplete message.
///
/// A large message reserves its size from the budget, and gets no more credit until that succeeds. So all peers
/// together occupy at most the budget plus `kAhead` for each lane.
class IncomingLane {
 public:
  /// Credit for a large message before its memory is reserved.
  static constexpr std::uint64_t kAhead = kSmallMessage;

  /// `window`: the maximum bytes in flight. `tail_allocator` is null or outlives the lane.
  IncomingLane(Lane lane, std::uint64_t window, Budget& budget, TailAllocator* tail_allocator = nullptr) noexcept
      : lane_(lane), window_(window), budget_(&budget), tail_allocator_(tail_allocator) {}
  IncomingLane(const IncomingLane&) = delete;
  IncomingLane& operator=(const IncomingLane&) = delete;
  ~IncomingLane() { forget_unfinished(); }

  /// The stream positions received, and delivered as messages.
  [[nodiscard]] std::uint64_t received() const noexcept { return received_; }
  [[nodiscard]] std::uint64_t taken() const noexcept { return taken_; }

  /// Call before parsing a data frame.
  [[nodiscard]] Violation check_credit(std::size_t bytes) const noexcept {
    return bytes > allowed_ - received_ ? Violation::beyond_credit : Violation::none;
  }
  /// A received message without its size prefix.
  struct Body {
    std::string_view bytes;
    Memory kept;  ///< owns `bytes` if they were reassembled
    Tail tail;    ///< the rest, if it is in the tail allocator's memory
  };
  /// Fast path: consumes a complete small message and returns its body. Otherwise null, with nothing consumed.
  [[nodiscard]] std::string_view take_whole(std::string_view& bytes) noexcept {
    Reader reader(bytes);
    const std::string_view body = reader.take(reader.varint());
    const std::size_t size_bytes = bytes.size() - reader.rest().size() - body.size();
    if (size_bytes_ != 0 || reader.failed() || size_bytes > 2) [[unlikely]] {  // up to 16 KB, which any lane takes
      return {};
    }
    bytes = reader.rest();
    taken_ = received_ += size_bytes + body.size();
    return body;
  }
  /// Consumes bytes until a message is complete; `body.bytes` is null if none is. The body points into `bytes` or
  /// `body.kept`, and counts as taken.
  [[nodiscard]] Violation next(std::string_view& bytes, Body& body);
  /// Where the incomplete message's next bytes go, or empty. `next` skips the copy for bytes already written there.
  [[nodiscard]] std::span<char> room() const noexcept;

  /// An acknowledgement and new credit, both as increments.
  struct Report {
    std::uint64_t taken = 0;
    std::uint64_t allowed = 0;
  };
  [[nodiscard]] Report report();
  /// Whether a message is unacknowledged.
  [[nodiscard]] bool has_unreported() const noexcept { return taken_ != reported_; }
  /// Whether the peer would soon stall without a report. Retries the memory reservation.
  [[nodiscard]] bool is_urgent();
  /// A large message is waiting for the budget.
  [[nodiscard]] bool waits_for_memory() const noexcept { return capacity_ < size_ && unfinished_; }

  /// Backpressure. The peer may still finish its current large message and use the credit available when the hold
  /// began, so two nodes that hold each other cannot deadlock.
  void hold(bool held) noexcept;

  /// Returns the credit for this side's hello, which also reports `taken` and `received`.
  [[nodiscard]] std::uint64_t offer() noexcept;
  /// Applies the peer's hello. `first`: its oldest buffered position; `same`: it is the same session as before.
  [[nodiscard]] Violation resume(std::uint64_t first, bool same) noexcept;
  /// The link that carried the lane has ended.
  void stop() noexcept {
    offered_ = 0;
    allowed_ = received_;
  }
  /// Discards the incomplete message.
  void forget_unfinished() noexcept;

 private:
  [[nodiscard]] Violation read_size(std::string_view& bytes) noexcept;
  [[nodiscard]] Violation keep(std::string_view& bytes);
  [[nodiscard]] bool find_memory(std::string_view beginning = {});
  void copy(std::string_view part) noexcept;
  /// The position up to which the peer may send.
  [[nodiscard]] std::uint64_t allowance();
  /// The same without a large message or a hold.
  [[nodiscard]] std::uint64_t free_allowance() const noexcept {
    return received_ + (takes_small_only(lane_) ? window_ : kAhead - size_bytes_);
  }
  void release() noexcept;

  Lane lane_;
  bool held_ = false;
  std::uint64_t window_;
  Budget* budget_;
  TailAllocator* tail_allocator_;

  std::uint64_t received_ = 0;
  std::uint64_t taken_ = 0;
  std::uint64_t reported_ = 0;  ///< `taken_` at the last report
  std::uint64_t allowed_ = 0;
  std::uint64_t allowed_held_ = 0;  ///< the limit for new messages while `held_`
  std::uint64_t offered_ = 0;

  // The incomplete message. Its size prefix may be incomplete too.
  std::uint32_t size_ = 0;
  std::uint8_t size_bytes_ = 0;  ///< received so far
  bool size_known_ = false;
  bool reserved_ = false;  ///< from the budget
  std::uint32_t have_ = 0;
  std::uint32_t capacity_ = 0;
  Memory unfinished_;
  TailAllocator::TailBuffer tail_;  ///< for the bytes after the first `tail_.head`
};

}  // namespace peercore::link
