#pragma once

#include <cstddef>
#include <cstdint>
#include <limits>
#include <utility>

#include "peercore/routing/multi_hop_message.hpp"

namespace peercore::routing {

class HopLane;

inline constexpr Seconds kNever{std::numeric_limits<double>::infinity()};

/// A message that a node holds, and where it waits.
struct Held {
  Held() = default;
  Held(HopMessage&& taken, std::uint32_t hash) noexcept : message(std::move(taken)), id_hash(hash) {}

  HopMessage message;
  Seconds deadline{0.0};            ///< when it expires
  Seconds due{0.0};                 ///< its meaning in each stage is listed at `Forwarding::Stage`
  std::uint64_t sequence = 0;       ///< order of arrival
  std::uint32_t begun = 0;          ///< counts resends; part of its id on the wire
  std::int32_t accepted_sends = 0;  ///< that a hop has accepted, and that are not confirmed
  bool own = false;                 ///< this node's application sent it
  bool confirm = false;             ///< and waits for a confirmation
  bool copied = false;              ///< it is on disk, so its end is reported in `gone`
  HopLane* lane = nullptr;
  Held* previous = nullptr;
  Held* next = nullptr;
  Held* chained = nullptr;  ///< the next one in its bucket of `HeldMessages`
  std::uint32_t id_hash = 0;
};

/// The messages for one next hop, in order of arrival, and how that hop is doing. An intrusive list: it does
/// not own the messages. Not thread-safe.
class HopLane {
 public:
  HopLane() = default;
  HopLane(const HopLane&) = delete;
  HopLane& operator=(const HopLane&) = delete;
  ~HopLane() = default;

  /// Moves a message here from its previous lane, keeping the order of arrival.
  void join(Held& held) noexcept;
  static void leave(Held& held) noexcept;

  [[nodiscard]] Held* first() const noexcept { return first_; }
  [[nodiscard]] bool empty() const noexcept { return first_ == nullptr; }
  [[nodiscard]] std::int64_t size() const noexcept { return size_; }

  /// Whether the hop does not respond, or has not yet worked off the backlog of a failed or declined send.
  [[nodiscard]] bool failing(Seconds now) const noexcept {
    constexpr Seconds kMaxSilence{1.0};  // a send to a host that is off takes half a minute to fail
    return failures_ > 0 || backlogged_ || now - silent_since > kMaxSilence;
  }
  /// The hop has not taken a message. It counts as `failing` until the lane is empty.
  void mark_backlogged() noexcept { backlogged_ = !empty(); }

  /// Whether the hop is in back-off.
  [[nodiscard]] bool resting(Seconds now) const noexcept { return now < rests_until_; }
  [[nodiscard]] Seconds rests_until() const noexcept { return rests_until_; }
  /// The hop did not respond: the back-off doubles from `first` up to `max`.
  void rest(Seconds now, Seconds first, Seconds max) noexcept;
  void responded() noexcept {
    failures_ = 0;
    rests_until_ = Seconds{0.0};
  }

  bool served = false;           ///< the driver is sending its messages
  Seconds due{kNever};           ///< when it wants to be served next
  Seconds silent_since{kNever};  ///< of its first send after the last one that has ended

 private:
  Held* first_ = nullptr;
  Held* last_ = nullptr;
  Held* joined_ = nullptr;  // last: those that move here from another lane come in order
  Seconds rests_until_{0.0};
  std::int64_t size_ = 0;
  int failures_ = 0;
  bool backlogged_ = false;
};

}  // namespace peercore::routing
