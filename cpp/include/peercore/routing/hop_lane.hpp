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
  Seconds deadline{0.0};       ///< when it expires
  Seconds due{0.0};            ///< when it may be sent, is sent anew or dropped, by the lane that it is in
  std::uint64_t sequence = 0;  ///< order of arrival
  std::uint32_t begun = 0;     ///< counts the times it is sent anew; part of its id on the wire
  bool own = false;            ///< this node's application sent it
  bool confirm = false;        ///< and waits for a confirmation
  bool copied = false;         ///< whoever has a copy is to be told when it has gone
  HopLane* lane = nullptr;
  Held* previous = nullptr;
  Held* next = nullptr;
  Held* chained = nullptr;  ///< the next one in its bucket of `HeldMessages`
  std::uint32_t id_hash = 0;
};

/// The messages for one next hop, in order of arrival, and how that hop is doing. Links only: somebody else owns the
/// messages. Not thread-safe.
class HopLane {
 public:
  HopLane() = default;
  HopLane(const HopLane&) = delete;
  HopLane& operator=(const HopLane&) = delete;
  ~HopLane() = default;

  /// Puts a message where its turn is, out of the lane in which it was.
  void join(Held& held) noexcept;
  static void leave(Held& held) noexcept;

  [[nodiscard]] Held* first() const noexcept { return first_; }
  [[nodiscard]] bool empty() const noexcept { return first_ == nullptr; }

  /// Whether the hop does not answer at present.
  [[nodiscard]] bool resting(Seconds now) const noexcept { return now < rests_until_; }
  [[nodiscard]] Seconds rests_until() const noexcept { return rests_until_; }
  /// It did not answer: the wait doubles from `first` up to `longest`.
  void rest(Seconds now, Seconds first, Seconds longest) noexcept;
  void answered() noexcept {
    failures_ = 0;
    rests_until_ = Seconds{0.0};
  }

  bool served = false;  ///< somebody sends its messages now
  Seconds due{kNever};  ///< when it wants to be served next

 private:
  Held* first_ = nullptr;
  Held* last_ = nullptr;
  Held* joined_ = nullptr;  // last: those that move here from another lane come in order
  Seconds rests_until_{0.0};
  int failures_ = 0;
};

}  // namespace peercore::routing
