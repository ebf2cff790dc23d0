#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "peercore/base/clock.hpp"
#include "peercore/base/result.hpp"
#include "peercore/crypto/link_handshake.hpp"
#include "peercore/link/context.hpp"
#include "peercore/link/liveness.hpp"
#include "peercore/link/message.hpp"
#include "peercore/link/record.hpp"
#include "peercore/link/session.hpp"
#include "peercore/link/shaper.hpp"
#include "peercore/link/varint.hpp"
#include "peercore/link/violation.hpp"

namespace peercore::link {

/// Why a link ends. The numbers are part of the wire format.
enum class Reason : std::uint8_t {
  leaving = 0,         ///< graceful shutdown or idle link; may be redialled
  replaced = 1,        ///< the session moved to another link
  refused = 2,         ///< the peer is not accepted: do not redial soon
  silent = 3,          ///< a ping or the handshake timed out
  protocol_error = 4,  ///< the peer broke the wire format
  internal_error = 5,  ///< a local failure, such as out of memory
  released = 6,        ///< as `leaving`, but not to be redialled until there is something to send
  lost = 255,          ///< never sent: the connection ended without an end frame
};

[[nodiscard]] std::string_view name_of(Reason reason) noexcept;
/// Whether both sides drain before a link ends for this reason.
[[nodiscard]] constexpr bool drains(Reason reason) noexcept {
  return reason == Reason::leaving || reason == Reason::released;
}

/// The protocol on one connection, without I/O: handshake, encrypted records, frames. After `receive`, `on_time`,
/// `leave`, `ping`, `Session::send` or `Session::hold`, the owner writes what `output` returns.
///
/// Not thread-safe. An idle link uses about 8 KB. When two nodes dial each other at once, they agree on one link and
/// the other ends with Reason::replaced, without loss.
class Link {
 public:
  /// Called during `receive`, `on_time` and `leave`. May send messages, hold sessions and call `leave`, `reject` or
  /// `output`. May neither destroy the link nor call `receive` of any link.
  class Observer {
   public:
    Observer() = default;
    Observer(const Observer&) = delete;
    Observer& operator=(const Observer&) = delete;
    virtual ~Observer() = default;

    /// Returns the session with the authenticated peer, or null to refuse it. Accept a second link from the same peer:
    /// the two sides agree on one.
    virtual Session* on_peer(Link& link, const crypto::LinkPeer& peer) = 0;
    /// The session now uses this link. `restarted`: the peer has a new session, and unacknowledged data is resent.
    virtual void on_open(Link& link, bool restarted) = 0;
    /// The views are valid during the call.
    virtual void on_message(Link& link, const Message& message) = 0;
    /// The peer has acknowledged the lane up to `up_to`.
    virtual void on_acknowledged(Link& link, Place up_to) = 0;
    /// The peer is closing the link, or it was replaced (then it has ended). Data in flight still arrives; new messages
    /// wait for the next link.
    virtual void on_leaving(Link& link, Reason reason) = 0;
    /// From `Context::limit`: `output` may have more now. This one may destroy the link.
    virtual void on_turn(Link& /*link*/) {}
  };

  struct Options {
    crypto::LinkHandshake::Role role = crypto::LinkHandshake::Role::initiator;
    /// The expected peer; empty accepts any.
    std::string peer_id;
  };

  /// `context` and `observer` outlive the link. The initiator has output at once.
  Link(Context& context, Observer& observer, Options options, Seconds now);
  Link(const Link&) = delete;
  Link& operator=(const Link&) = delete;
  /// The session survives, with its unacknowledged data.
  ~Link();

  /// Consumes received bytes; 64 KB is a good size. An error ends the link and stays in `error`.
  [[nodiscard]] Result<void> receive(std::string_view bytes, Seconds now);
  /// Whether received messages are deferred. This bounds decompression: after 1 MB over all links, the rest waits until
  /// the owner has called `output` and then `receive`, with no bytes if need be.
  [[nodiscard]] bool is_behind() const noexcept { return behind_; }

  /// Up to about 64 KB to write, or empty. Encryption happens here, which batches all pending messages. Valid until the
  /// next call.
  [[nodiscard]] std::string_view output(Seconds now);
  /// Reports how much of the output was written. Then call `output` again.
  void sent(std::size_t bytes);
  /// Zero-copy `output` and `sent`: encrypts whole records into `room` and returns their size. nullopt if `room` is
  /// smaller than `kMaxRecord` or earlier output is pending.
  [[nodiscard]] std::optional<std::size_t> output_into(std::span<char> room, Seconds now);

  /// The deadline for `on_time`. Any call may change it.
  [[nodiscard]] Seconds next_time() const noexcept;
  /// Sends pings and delayed acknowledgements, and applies timeouts. Returns the error that ended the link, if any.
  [[nodiscard]] Result<void> on_time(Seconds now);

  /// Closes gracefully: both sides drain within `Settings::leave_within`, then `ended` is true. Later messages wait for
  /// the next link unless this is called again. A link that the peer may already be using opens first.
  void leave(Reason reason, Seconds now);

  /// For `Observer::on_message`: ends the link because the message cannot be decoded. The message is not resent.
  void reject() { fail(Violation::payload_unreadable); }

  /// If true, write the remaining output and close the connection.
  [[nodiscard]] bool ended() const noexcept { return state_ == State::ended; }
  /// Why it ended or is ending; `lost` before that.
  [[nodiscard]] Reason reason() const noexcept { return reason_; }
  [[nodiscard]] const std::optional<Error>& error() const noexcept { return error_; }

  [[nodiscard]] bool open() const noexcept { return state_ == State::open; }
  /// Null before the peer is known, and when the session has gone to another link.
  [[nodiscard]] Session* session() const noexcept { return session_; }
  /// Valid from `on_peer` on.
  [[nodiscard]] const crypto::LinkPeer& peer() const noexcept { return *peer_; }

  /// Measures `round_trip`.
  void ping(Seconds now) noexcept { liveness_.measure(now); }
  /// From the last pong. A ping is also sent every `Settings::keep_alive`.
  [[nodiscard]] std::optional<Seconds> round_trip() const noexcept { return liveness_.round_trip(); }
  [[nodiscard]] const Shaper& shaper() const noexcept { return shaper_; }
  [[nodiscard]] Seconds received_at() const noexcept { return liveness_.received_at(); }
  /// When a message was last sent or received.
  [[nodiscard]] Seconds used_at() const noexcept { return used_at_; }

 private:
  enum class State : std::uint8_t {
    handshake,  ///< `handshake_` is authenticating the peer. Then `hello`.
    hello,      ///< `peer_` and `session_` are set. The peer's hello leads to `open`.
    open,       ///< This link carries the session's messages.
    ended,      ///< Follows any state. `session_` is null, and only an `end` frame may still be added to the output.
  };
  /// The progress of a graceful end, which may begin before the link is open.
  enum class Leaving : std::uint8_t {
    no,
    draining,  ///< One side has asked to leave. This side waits for the acknowledgement of its data.
    drained,   ///< This side's data is acknowledged. The link ends at `peer_drained_`, or at `leave_by_`.
  };
  /// Control frames waiting to be written.
  struct Due {
    bool hello = false;
    bool pong = false;
    bool leaving = false;
    bool drained = false;
    bool end = false;
  };

  void end(Reason reason) noexcept;
  void fail(Reason reason, Errc code, const char* what);
  void fail(Violation violation);
  void begin_leaving(Reason reason, Seconds now) noexcept;
  void close_lanes() noexcept;
  void advance_leaving() noexcept;

  // Input
  void continue_handshake(std::string_view& bytes, Seconds now);
  void on_peer_known();
  void carry(Session& session);
  [[nodiscard]] Violation open_record(std::string_view sealed, Seconds now);
  [[nodiscard]] Violation open_in_place(std::string_view sealed, std::size_t lane, char* place, Seconds now);
  [[nodiscard]] Violation on_record(std::string_view plaintext, Seconds now);
  [[nodiscard]] Violation on_frame(std::uint8_t kind, Reader& reader, Seconds now);
  [[nodiscard]] Violation on_packed(Packing packing, Reader& reader, Seconds now);
  void on_pong(std::uint64_t number, std::optional<Seconds> arrived_at, Seconds now) noexcept;
  [[nodiscard]] Violation on_hello(std::string_view bytes, Seconds now);
  [[nodiscard]] Violation on_data(std::size_t lane, std::string_view bytes, Seconds now);
  [[nodiscard]] Violation deliver_messages(std::size_t lane, std::string_view bytes, Seconds now);
  [[nodiscard]] Violation catch_up(Seconds now);
  [[nodiscard]] Violation on_report(std::size_t lane, Reader& reader);
  void on_end(Reason reason);

  // Output
  [[nodiscard]] bool write_record(Seconds now);
  [[nodiscard]] char* write_first(char* at) noexcept;
  [[nodiscard]] char* write_reports(char* at, bool others_go, Seconds now);
  [[nodiscard]] char* write_ping(char* at, Seconds now);
  [[nodiscard]] char* write_last(char* at) noexcept;
  [[nodiscard]] bool rekey_due(Seconds now) const noexcept;

  Context& context_;
  Observer& observer_;
  std::unique_ptr<crypto::LinkHandshake> handshake_;
  std::optional<crypto::LinkPeer> peer_;
  Session* session_ = nullptr;
  RecordWriter writer_;
  RecordReader reader_;
  Liveness liveness_;
  Shaper shaper_;
  std::string message_history_;  ///< of received `Packing::fresh` and `continued` frames
  std::string shared_history_;

  State state_ = State::handshake;
  Reason reason_ = Reason::lost;
  Due due_;
  bool leads_ = false;  ///< this side chooses the session's link
  Leaving leaving_ = Leaving::no;
  bool peer_drained_ = false;
  bool report_now_ = false;
  bool behind_ = false;       ///< something is deferred
  std::size_t unpacked_ = 0;  ///< this link's part of `Context::unpacked_`
  std::array<std::string, kLanes> deferred_;
  std::string deferred_frames_;  ///< the rest of a record, from a compressed frame on
  std::string deferred_input_;   ///< what came after that record
  std::optional<Error> error_;

  Seconds began_at_;  ///< of this side's last handshake message that is responded to
  Seconds open_by_;
  Seconds leave_by_{0};
  std::optional<Seconds> report_by_;
  std::optional<Seconds> memory_at_;  ///< when to retry a memory reservation
  Seconds used_at_;

  std::uint64_t pong_ = 0;  ///< the number of the last ping
  Seconds pinged_at_{0};    ///< when that arrived
  // Since the last rekey of the sending direction.
  Seconds keyed_at_;
  std::uint64_t keyed_records_ = 0;
  std::uint64_t keyed_bytes_ = 0;
};

}  // namespace peercore::link
