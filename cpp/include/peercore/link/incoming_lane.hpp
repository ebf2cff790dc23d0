#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>

#include "peercore/base/large_memory.hpp"
#include "peercore/link/landing.hpp"
#include "peercore/link/message.hpp"
#include "peercore/link/message_format.hpp"
#include "peercore/link/varint.hpp"
#include "peercore/link/violation.hpp"

namespace peercore::link {

/// A bound on memory that several share.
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

/// The receiving end of a lane: cuts the stream into messages and decides how much more the peer may send.
/// Not thread-safe. Holds the one message that is not complete yet, and nothing otherwise.
///
/// What a large message needs is taken from the budget when its size is known; until there is room the peer gets no
/// more credit. So all peers together never make the node hold more than the budget and `kAhead` for each lane.
class IncomingLane {
 public:
  /// What may come of a large message, or of the next one, before memory was found for it.
  static constexpr std::uint64_t kAhead = kSmallMessage;

  /// `window`: bytes that may be under way. `landing`: null if there is none, or outlives it.
  IncomingLane(Lane lane, std::uint64_t window, Budget& budget, Landing* landing = nullptr) noexcept
      : lane_(lane), window_(window), budget_(&budget), landing_(landing) {}
  IncomingLane(const IncomingLane&) = delete;
  IncomingLane& operator=(const IncomingLane&) = delete;
  ~IncomingLane() { forget_unfinished(); }

  /// The stream up to here has come, and up to there was handed on as messages.
  [[nodiscard]] std::uint64_t received() const noexcept { return received_; }
  [[nodiscard]] std::uint64_t taken() const noexcept { return taken_; }

  /// Before the bytes of a frame are taken apart.
  [[nodiscard]] Violation check_credit(std::size_t bytes) const noexcept {
    return bytes > allowed_ - received_ ? Violation::beyond_credit : Violation::none;
  }
  /// A message as it came, without its size.
  struct Body {
    std::string_view bytes;
    Memory kept;  ///< their memory, if they came in pieces
    Tail tail;    ///< what follows them, if that has landed elsewhere
  };
  /// What nearly always comes: takes a small message off the front if all of it is there, and gives it without its
  /// size. Null otherwise; then nothing was taken, and `next` goes on.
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
  /// Takes bytes off the front until a message is complete. Without one all bytes were taken and `body.bytes` is null.
  /// Otherwise the bytes are part of the given ones or kept by `body`; the message counts as taken.
  [[nodiscard]] Violation next(std::string_view& bytes, Body& body);
  /// Where the next bytes of the unfinished message go; empty when there is none. Anything may be written there, and
  /// `next` does not copy bytes that lie at its beginning already.
  [[nodiscard]] std::span<char> room() const noexcept;

  /// What to tell the peer: both are more than last time by so much.
  struct Report {
    std::uint64_t taken = 0;
    std::uint64_t allowed = 0;
  };
  [[nodiscard]] Report report();
  /// Something was taken that the peer does not know of.
  [[nodiscard]] bool has_news() const noexcept { return taken_ != told_; }
  /// The peer is about to be held up for want of a report. Looks for memory if that is what lacks.
  [[nodiscard]] bool is_urgent();
  /// A large message waits until others have given memory back.
  [[nodiscard]] bool waits_for_memory() const noexcept { return capacity_ < size_ && unfinished_; }

  /// A peer that is held may finish the large message that it has begun, and use the credit that it could have had when
  /// the hold began. So two nodes that hold each other still get a message through, and its acknowledgement ends that.
  void hold(bool held) noexcept;

  /// What this side's greeting says is told herewith: `taken`, `received`, and the credit that is returned.
  [[nodiscard]] std::uint64_t offer() noexcept;
  /// What the peer's greeting says, which comes before or after that: `first` is where the peer can begin at the
  /// earliest; `same`, that it is the session from which everything so far came.
  [[nodiscard]] Violation resume(std::uint64_t first, bool same) noexcept;
  /// The link that carried the lane has ended.
  void stop() noexcept {
    offered_ = 0;
    allowed_ = received_;
  }
  /// Falls back to what was taken.
  void forget_unfinished() noexcept;

 private:
  [[nodiscard]] Violation read_size(std::string_view& bytes) noexcept;
  [[nodiscard]] Violation keep(std::string_view& bytes);
  [[nodiscard]] bool find_memory(std::string_view beginning = {});
  void copy(std::string_view part) noexcept;
  /// Up to where the peer may send.
  [[nodiscard]] std::uint64_t allowance();
  /// The same while no large message has begun, and the lane is not held.
  [[nodiscard]] std::uint64_t free_allowance() const noexcept {
    return received_ + (takes_small_only(lane_) ? window_ : kAhead - size_bytes_);
  }
  void release() noexcept;

  Lane lane_;
  bool held_ = false;
  std::uint64_t window_;
  Budget* budget_;
  Landing* landing_;

  std::uint64_t received_ = 0;
  std::uint64_t taken_ = 0;
  std::uint64_t told_ = 0;  ///< of `taken_`
  std::uint64_t allowed_ = 0;
  std::uint64_t allowed_held_ = 0;  ///< up to where messages may begin while `held_`
  std::uint64_t offered_ = 0;

  // The message that is not complete. Its size comes first and may be cut itself.
  std::uint32_t size_ = 0;
  std::uint8_t size_bytes_ = 0;  ///< that have come
  bool size_known_ = false;
  bool reserved_ = false;  ///< from the budget
  std::uint32_t have_ = 0;
  std::uint32_t capacity_ = 0;
  Memory unfinished_;
  Landing::Site site_;  ///< of what comes after the first `site_.head` bytes
};

}  // namespace peercore::link
