#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>

#include "peercore/base/result.hpp"
#include "peercore/link/commons.hpp"
#include "peercore/link/frame.hpp"
#include "peercore/link/incoming_lane.hpp"
#include "peercore/link/message.hpp"
#include "peercore/link/outgoing_lane.hpp"

namespace peercore::link {

class Link;

struct SendOptions {
  /// Somebody waits for the acknowledgement: the peer sends it at once, not with the next thing it has to say. Not for
  /// requests, whose reply brings it along.
  bool awaited = false;
  /// In place of the one for the message. `Lane::small` and `Lane::urgent` take small messages only.
  std::optional<Lane> lane = std::nullopt;
};

/// Back-pressure: what a peer has to keep back.
enum class Hold : std::uint8_t {
  none,
  all_but_urgent,  ///< not what goes in `Lane::urgent`
  all,
};

/// What is between this node and one peer, whatever connections come and go: messages that the peer has not
/// acknowledged yet, and how far its own have come.
///
/// Over any number of connections each message arrives once, and in its lane's order. When the peer's process dies, its
/// next one gets what the dead one had not acknowledged: the last messages may then have been acted on twice, once in
/// each life. When this process dies, what it had not sent is lost.
///
/// Not thread-safe: one thread for a node's sessions and links. Owned by the node, one for each peer, and kept as long
/// as the peer may come back; outlives its link. Sending 200 bytes costs about 30 ns here, the encryption later 75.
class Session {
 public:
  /// `id` is drawn anew for every object (`draw_session_id`).
  Session(Commons& commons, const SessionId& id);
  Session(const Session&) = delete;
  Session& operator=(const Session&) = delete;

  [[nodiscard]] const SessionId& id() const noexcept { return id_; }
  /// Drops all that the peer has not acknowledged. What it has sent is known as before: none of it is taken twice. `id`
  /// is another one. Not while a link carries the session.
  void renew(const SessionId& id) noexcept;

  /// Copies the message into the queue. It goes when the owner asks `link()` for output. Errc::link_queue_full: try
  /// again after an acknowledgement. Errc::link_too_large: beyond `kMaxPayloadBytes`. Errc::invalid_argument: the type
  /// is too long, or the lane is not for messages of this size.
  [[nodiscard]] Result<Place> send(const Message& message, const SendOptions& options = {});
  /// The peer never acts on a message that `send` has taken, unless it has received the message's beginning already, or
  /// that is on its way over a link that lasts. The message keeps its room in the queue until it is acknowledged.
  void withdraw(const Place& place);
  /// Whether the message was acknowledged, or is wholly on its way over the present link.
  [[nodiscard]] bool has_left(const Place& place) const noexcept;
  /// As `SendOptions::awaited`, for the last message of the lane after it was sent.
  void await_last(Lane lane) noexcept { outgoing_[static_cast<std::size_t>(lane)].await_all(); }
  /// Whether `send` would take a payload of this size now. What waits in `Lane::urgent` counts for that lane alone.
  [[nodiscard]] bool can_take(std::size_t payload_bytes, bool urgent = false) const noexcept;

  /// Bytes that wait to be sent or acknowledged; 0 when the peer has taken everything.
  [[nodiscard]] std::size_t waiting_bytes() const noexcept;
  /// Little is left to be sent, and the acknowledgement of what was sent before is still to come: sent along with what
  /// follows until then it costs both sides less.
  [[nodiscard]] bool is_better_sent_later() const noexcept;
  /// Up to where the peer has taken the lane.
  [[nodiscard]] Place acknowledged(Lane lane) const noexcept;

  /// The link that carries the session now, if any.
  [[nodiscard]] Link* link() const noexcept { return link_; }

  /// Of a lane that is held the peer may send no more than `Settings::window_bytes`, and finish the large message that
  /// it has begun.
  void hold(Hold what) noexcept;

  /// Gives back the memory of half-received messages. For a peer that has been away for long; the peer sends them from
  /// the beginning when it comes back. Nothing happens while a link carries the session.
  void forget_unfinished() noexcept;

 private:
  friend class Link;

  /// The first frame over a new link.
  [[nodiscard]] Greeting greet() noexcept;
  /// Whether the leading side wrote this later than all greetings that have come.
  [[nodiscard]] bool is_newer(const Greeting& greeting) const noexcept;
  /// Goes on where the greetings of both sides say. `restarted` as in `Link::Observer::on_open`.
  [[nodiscard]] Violation resume(const Greeting& greeting, bool& restarted) noexcept;
  /// No link carries the session any more.
  void pause() noexcept;

  [[nodiscard]] Result<Place> enqueue(const MessageHead& head, bool urgent, const SendOptions& options);
  [[nodiscard]] bool is_held_up(const Message& message, std::size_t payload_bytes) const noexcept;
  [[nodiscard]] OutgoingLane& outgoing(std::size_t lane) noexcept { return outgoing_[lane]; }
  [[nodiscard]] IncomingLane& incoming(std::size_t lane) noexcept { return incoming_[lane]; }

  Commons& commons_;
  SessionId id_;
  SessionId peer_{};  ///< the peer's session; zeros: none yet
  std::uint64_t turn_ = 0;
  Link* link_ = nullptr;
  std::array<OutgoingLane, kLanes> outgoing_;
  std::array<IncomingLane, kLanes> incoming_;
};

/// Errc::crypto_failed when there are no random numbers.
[[nodiscard]] Result<SessionId> draw_session_id();

}  // namespace peercore::link
