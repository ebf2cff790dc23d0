#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>

#include "peercore/bandwidth/pacer.hpp"
#include "peercore/base/result.hpp"
#include "peercore/link/context.hpp"
#include "peercore/link/frame.hpp"
#include "peercore/link/incoming_lane.hpp"
#include "peercore/link/message.hpp"
#include "peercore/link/outgoing_lane.hpp"

namespace peercore::link {

class Link;

struct SendOptions {
  /// Asks for an immediate acknowledgement. Not needed for requests, whose response carries it.
  bool awaited = false;
  /// Overrides the choice by size. Some lanes take small messages only.
  std::optional<Lane> lane = std::nullopt;
};

/// Backpressure: which lanes get no more credit.
enum class Hold : std::uint8_t {
  none,
  all_but_urgent,
  all,
};

/// Bytes on the wire, over all links with one peer.
struct Traffic {
  std::uint64_t sent = 0;
  std::uint64_t received = 0;
  std::int64_t saved = 0;  ///< in sending, by compression
};

/// The state shared with one peer across connections: unacknowledged messages, and the receive positions.
///
/// Each message arrives once and in its lane's order. If the peer crashes, its next process gets what was
/// unacknowledged, so the last messages may be handled once in each process. If this process crashes, unsent messages
/// are lost.
///
/// Not thread-safe. Outlives its link. Sending 200 bytes costs about 30 ns, plus 75 for encryption.
class Session {
 public:
  /// `id` must be fresh (`draw_session_id`).
  Session(Context& context, const SessionId& id);
  Session(const Session&) = delete;
  Session& operator=(const Session&) = delete;

  [[nodiscard]] const SessionId& id() const noexcept { return id_; }
  /// Drops unacknowledged messages under a fresh `id`, keeping the receive positions. Requires that there is no link.
  void renew(const SessionId& id) noexcept;

  /// Queues a copy. Errc::link_queue_full: retry after an acknowledgement. Errc::link_too_large: above
  /// `kMaxPayloadBytes`. Errc::invalid_argument: the type is too long, or the message is too large for the lane.
  [[nodiscard]] Result<Place> send(const Message& message, const SendOptions& options = {});
  /// Removes a message if none of its bytes has been sent, and returns whether it did. Its memory is free once the
  /// earlier messages of its lane are acknowledged.
  bool cancel(const Place& place);
  /// As `cancel`. Otherwise the message is void if it has to be resent from its start.
  void withdraw(const Place& place);
  /// Whether the message is acknowledged, or fully written to the current link.
  [[nodiscard]] bool was_transmitted(const Place& place) const noexcept;
  /// The position up to which any link has written the lane. The peer cannot have a message that ends after it.
  [[nodiscard]] std::uint64_t written(Lane lane) const noexcept {
    return outgoing_[static_cast<std::size_t>(lane)].furthest();
  }
  /// As `SendOptions::awaited`, for the last message of the lane after it was sent.
  void await_last(Lane lane) noexcept { outgoing_[static_cast<std::size_t>(lane)].await_all(); }
  /// Whether `send` would accept this size now. Each priority has its own limit.
  [[nodiscard]] bool can_take(std::size_t payload_bytes, Priority priority = Priority::normal) const noexcept;

  /// Unsent and unacknowledged bytes.
  [[nodiscard]] std::size_t waiting_bytes() const noexcept;
  [[nodiscard]] std::size_t unsent_bytes() const noexcept;
  /// Whether a request or a one-way message is unacknowledged. Responses do not count.
  [[nodiscard]] bool has_waiting_messages() const noexcept;
  /// Nagle's rule: little is unsent, and earlier data is unacknowledged.
  [[nodiscard]] bool should_coalesce() const noexcept;
  [[nodiscard]] Place acknowledged(Lane lane) const noexcept;

  /// The link that carries the session now, if any.
  [[nodiscard]] Link* link() const noexcept { return link_; }

  /// Limits what is sent to this peer.
  [[nodiscard]] bandwidth::Pacer& pacer() noexcept { return pacer_; }
  [[nodiscard]] const Traffic& traffic() const noexcept { return traffic_; }

  /// On a held lane the peer may still send `Settings::window_bytes`, and finish its current large message.
  void hold(Hold what) noexcept;

  /// Frees partly received messages, which the peer then resends. Does nothing while there is a link.
  void forget_unfinished() noexcept;

 private:
  friend class Link;
  friend class Shaper;

  /// The lanes that may have work. Most sessions use only the basic ones.
  [[nodiscard]] std::size_t used_lanes() const noexcept { return uses_all_lanes_ ? kLanes : kBasicLanes; }

  /// The first frame over a new link.
  [[nodiscard]] Hello make_hello() noexcept;
  /// Whether this is the leader's latest hello so far.
  [[nodiscard]] bool is_newer(const Hello& hello) const noexcept;
  /// Whether the hello's sender lacks messages that were acknowledged: another node with its key has taken them.
  [[nodiscard]] bool has_missed_messages(const Hello& hello) const noexcept;
  /// Resumes at the positions in the hello. `restarted` as in `Link::Observer::on_open`.
  [[nodiscard]] Violation resume(const Hello& hello, bool& restarted) noexcept;
  /// Detaches from the link.
  void pause() noexcept;

  [[nodiscard]] Result<Place> enqueue(const MessageHead& head, Priority priority, const SendOptions& options,
                                      Compress compress);
  [[nodiscard]] Compress compression_of(const Message& message) const noexcept;
  /// Whether to compress the whole payload before it is queued.
  [[nodiscard]] bool packs_early(const Message& message, Priority priority) const noexcept;
  /// What counts against the priority's limit.
  [[nodiscard]] std::size_t queued_bytes(Priority priority) const noexcept;
  [[nodiscard]] Lane lane_for(std::size_t message_bytes, Priority priority) const noexcept;
  [[nodiscard]] bool needs_urgent_lane(const Message& message, std::size_t payload_bytes) const noexcept;

  Context& context_;
  SessionId id_;
  SessionId peer_{};  ///< the peer's session; zeros: none yet
  std::uint64_t turn_ = 0;
  Link* link_ = nullptr;
  bool uses_all_lanes_ = false;
  bool held_ = false;
  bandwidth::Pacer pacer_;
  Traffic traffic_;
  std::array<OutgoingLane, kLanes> outgoing_;
  std::array<IncomingLane, kLanes> incoming_;
  std::array<std::uint64_t, kLanes> last_message_end_{};  ///< of each lane's last request or one-way message
};

/// Errc::crypto_failed without entropy.
[[nodiscard]] Result<SessionId> draw_session_id();

}  // namespace peercore::link
