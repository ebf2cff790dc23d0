#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>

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
  /// Overrides the choice by size. `Lane::small` and `Lane::urgent` take small messages only.
  std::optional<Lane> lane = std::nullopt;
};

/// Backpressure: which lanes get no more credit.
enum class Hold : std::uint8_t {
  none,
  all_but_urgent,
  all,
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
  /// Cancels a queued message, unless its start has reached the peer or is in flight on a link that survives. It
  /// occupies the queue until it is acknowledged.
  void withdraw(const Place& place);
  /// Whether the message is acknowledged, or fully written to the current link.
  [[nodiscard]] bool was_transmitted(const Place& place) const noexcept;
  /// As `SendOptions::awaited`, for the last message of the lane after it was sent.
  void await_last(Lane lane) noexcept { outgoing_[static_cast<std::size_t>(lane)].await_all(); }
  /// Whether `send` would accept this size now. `Lane::urgent` has its own limit.
  [[nodiscard]] bool can_take(std::size_t payload_bytes, bool urgent = false) const noexcept;

  /// Unsent and unacknowledged bytes.
  [[nodiscard]] std::size_t waiting_bytes() const noexcept;
  /// Nagle's rule: little is unsent, and earlier data is unacknowledged.
  [[nodiscard]] bool should_coalesce() const noexcept;
  [[nodiscard]] Place acknowledged(Lane lane) const noexcept;

  /// The link that carries the session now, if any.
  [[nodiscard]] Link* link() const noexcept { return link_; }

  /// On a held lane the peer may still send `Settings::window_bytes`, and finish its current large message.
  void hold(Hold what) noexcept;

  /// Frees partly received messages, which the peer then resends. Does nothing while there is a link.
  void forget_unfinished() noexcept;

 private:
  friend class Link;

  /// The first frame over a new link.
  [[nodiscard]] Hello make_hello() noexcept;
  /// Whether this is the leader's latest hello so far.
  [[nodiscard]] bool is_newer(const Hello& hello) const noexcept;
  /// Resumes at the positions in the hello. `restarted` as in `Link::Observer::on_open`.
  [[nodiscard]] Violation resume(const Hello& hello, bool& restarted) noexcept;
  /// Detaches from the link.
  void pause() noexcept;

  [[nodiscard]] Result<Place> enqueue(const MessageHead& head, bool urgent, const SendOptions& options);
  [[nodiscard]] bool needs_urgent_lane(const Message& message, std::size_t payload_bytes) const noexcept;
  [[nodiscard]] OutgoingLane& outgoing(std::size_t lane) noexcept { return outgoing_[lane]; }
  [[nodiscard]] IncomingLane& incoming(std::size_t lane) noexcept { return incoming_[lane]; }

  Context& context_;
  SessionId id_;
  SessionId peer_{};  ///< the peer's session; zeros: none yet
  std::uint64_t turn_ = 0;
  Link* link_ = nullptr;
  std::array<OutgoingLane, kLanes> outgoing_;
  std::array<IncomingLane, kLanes> incoming_;
};

/// Errc::crypto_failed without entropy.
[[nodiscard]] Result<SessionId> draw_session_id();

}  // namespace peercore::link
