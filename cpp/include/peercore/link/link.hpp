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
#include "peercore/link/commons.hpp"
#include "peercore/link/liveness.hpp"
#include "peercore/link/message.hpp"
#include "peercore/link/record.hpp"
#include "peercore/link/session.hpp"
#include "peercore/link/varint.hpp"
#include "peercore/link/violation.hpp"

namespace peercore::link {

/// Why a link ends. Sent to the peer, so the numbers are part of the wire format.
enum class Reason : std::uint8_t {
  leaving = 0,         ///< the node stops, or does not need the link any more; it may be dialled again
  replaced = 1,        ///< the session goes on over another link of the same two nodes: nothing to do
  refused = 2,         ///< the node does not want this peer, or no more peers: do not dial again soon
  silent = 3,          ///< no answer to a ping, or none in the handshake
  protocol_error = 4,  ///< the peer broke the wire format
  internal_error = 5,  ///< this side failed, for want of memory for example
  lost = 255,          ///< never sent: the connection ended without a word
};

[[nodiscard]] std::string_view name_of(Reason reason) noexcept;

/// One connection to a peer: handshake, encrypted records, frames. Bytes and time in, bytes and calls out; the socket
/// is the owner's. After any call that may have made output (`receive`, `on_time`, `leave`, `ping`, `Session::send`,
/// `Session::hold`), the owner writes what `output` gives.
///
/// Not thread-safe; of one thread with all that shares its Commons. An idle link holds about 5 KB, most of it OpenSSL's
/// keys. When both nodes dial each other at the same time, both links come about and the two sides agree on one: the
/// other ends with Reason::replaced, and nothing is lost.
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

    /// The handshake has shown who the peer is. Returns the session with it, or nothing to refuse the peer. A second
    /// link of the same peer is not to be refused: the two sides agree on one, and the other ends.
    virtual Session* on_peer(Link& link, const crypto::LinkPeer& peer) = 0;
    /// The session goes over this link now. `restarted`: the peer's process is another one than before, or has
    /// forgotten the session; it gets again what was not acknowledged.
    virtual void on_open(Link& link, bool restarted) = 0;
    /// The views are valid during the call.
    virtual void on_message(Link& link, const Message& message) = 0;
    /// The peer's node has taken all messages of the lane up to this place.
    virtual void on_acknowledged(Link& link, Place up_to) = 0;
    /// The link is about to end, by the peer's wish or because another one carries the session now (then `link` has
    /// ended). What is under way still arrives; what is sent from now on waits for the next link.
    virtual void on_leaving(Link& link, Reason reason) = 0;
  };

  struct Options {
    crypto::LinkHandshake::Role role = crypto::LinkHandshake::Role::initiator;
    /// The peer that is wanted; empty for any.
    std::string peer_id;
  };

  /// `commons` and `observer` outlive the link. The initiator has output at once.
  Link(Commons& commons, Observer& observer, Options options, Seconds now);
  Link(const Link&) = delete;
  Link& operator=(const Link&) = delete;
  /// Its session stays, with all that is not acknowledged.
  ~Link();

  /// Takes what came from the connection, in pieces of any size; 64 KB is good. An error ends the link; it is the one
  /// that `error` gives from then on.
  [[nodiscard]] Result<void> receive(std::string_view bytes, Seconds now);
  /// Whether messages that have come still wait. A few bytes may unpack to very many: once all links together have
  /// unpacked 1 MB, the rest waits until the owner has called their `output`, and then `receive`, with no bytes if none
  /// have come.
  [[nodiscard]] bool is_behind() const noexcept { return behind_; }

  /// What is to be written, at most about 64 KB; empty when there is nothing to say or the peer allows no more.
  /// Messages are encrypted here, so what is sent meanwhile goes along. Valid until the next call of the link.
  [[nodiscard]] std::string_view output(Seconds now);
  /// The connection took this much of it. Ask for more output after that.
  void sent(std::size_t bytes);
  /// In the place of both, for a connection that has memory to write into: encrypts into `room` as many records as are
  /// sure to fit, and gives their size, which counts as sent. Nothing: the room is smaller than `kMaxRecord`, or
  /// `output` has something that comes first.
  [[nodiscard]] std::optional<std::size_t> output_into(std::span<char> room, Seconds now);

  /// When `on_time` is to be called, at the latest. Changes with every call.
  [[nodiscard]] Seconds next_time() const noexcept;
  /// Sends pings and late acknowledgements, gives up silent peers. Returns the error that ended the link, if one did.
  [[nodiscard]] Result<void> on_time(Seconds now);

  /// Ends the link in good order: what was sent goes out and is acknowledged, the peer's too, as long as
  /// `Settings::leave_within` allows. Then `ended` is true. What is sent meanwhile waits for the next link, unless this
  /// is called again after it. A link that the peer may already rely on in place of another opens first.
  void leave(Reason reason, Seconds now);

  /// For `Observer::on_message`: the message does not decode, and that ends the link as any violation does. It counts
  /// as taken, so the next link goes on behind it.
  void reject() { fail(Violation::payload_unreadable); }

  /// Nothing follows: write the last output and close the connection.
  [[nodiscard]] bool ended() const noexcept { return state_ == State::ended; }
  /// Why it ended or is ending; `lost` before that.
  [[nodiscard]] Reason reason() const noexcept { return reason_; }
  /// What went wrong, if anything did.
  [[nodiscard]] const std::optional<Error>& error() const noexcept { return error_; }

  /// Messages can go both ways.
  [[nodiscard]] bool open() const noexcept { return state_ == State::open; }
  /// Null before the peer is known, and when the session has gone to another link.
  [[nodiscard]] Session* session() const noexcept { return session_; }
  /// Valid from `on_peer` on.
  [[nodiscard]] const crypto::LinkPeer& peer() const noexcept { return *peer_; }

  /// Asks the peer for an answer; `round_trip` tells how long that took.
  void ping(Seconds now) noexcept { liveness_.measure(now); }
  /// Of the last ping that was answered. Without `ping` there is one whenever `Settings::keep_alive` has passed.
  [[nodiscard]] std::optional<Seconds> round_trip() const noexcept { return liveness_.round_trip(); }
  /// When something came last.
  [[nodiscard]] Seconds heard_at() const noexcept { return liveness_.heard_at(); }
  /// When the last message went or came: idle since then.
  [[nodiscard]] Seconds used_at() const noexcept { return used_at_; }

 private:
  enum class State : std::uint8_t {
    handshake,
    greeting,  ///< the peer is known; the two sides agree on how the session goes on
    open,
    ended,
  };
  /// Frames that are to be written once.
  struct Due {
    bool greeting = false;
    bool pong = false;
    bool leaving = false;
    bool drained = false;
    bool end = false;
  };

  // link.cpp
  void end(Reason reason) noexcept;
  void fail(Reason reason, Errc code, const char* what);
  void fail(Violation violation);
  void begin_leaving(Reason reason, Seconds now) noexcept;
  void close_lanes() noexcept;
  void settle() noexcept;

  // link_receive.cpp
  void shake_hands(std::string_view& bytes);
  void on_peer_known();
  void carry(Session& session);
  [[nodiscard]] Violation open_record(std::string_view sealed, Seconds now);
  [[nodiscard]] Violation open_in_place(std::string_view sealed, std::size_t lane, char* place, Seconds now);
  [[nodiscard]] Violation on_record(std::string_view plaintext, Seconds now);
  [[nodiscard]] Violation on_frame(std::uint8_t kind, Reader& reader, Seconds now);
  [[nodiscard]] Violation on_greeting(std::string_view bytes, Seconds now);
  [[nodiscard]] Violation on_data(std::size_t lane, std::string_view bytes, Seconds now);
  [[nodiscard]] Violation take_messages(std::size_t lane, std::string_view bytes, Seconds now);
  [[nodiscard]] Violation catch_up(Seconds now);
  [[nodiscard]] Violation on_report(std::size_t lane, Reader& reader);
  void on_end(Reason reason);

  // link_output.cpp
  [[nodiscard]] bool write_record(Seconds now);
  [[nodiscard]] char* write_first(char* at, Seconds now) noexcept;
  [[nodiscard]] char* write_reports(char* at, bool others_go, Seconds now);
  [[nodiscard]] char* write_data(char* at, const char* end, Seconds now) noexcept;
  [[nodiscard]] char* write_last(char* at) noexcept;
  [[nodiscard]] bool rekey_due(Seconds now) const noexcept;

  Commons& commons_;
  Observer& observer_;
  std::unique_ptr<crypto::LinkHandshake> handshake_;
  std::optional<crypto::LinkPeer> peer_;
  Session* session_ = nullptr;
  RecordWriter writer_;
  RecordReader reader_;
  Liveness liveness_;

  State state_ = State::handshake;
  Reason reason_ = Reason::lost;
  Due due_;
  bool leads_ = false;  ///< this side says which link carries the session
  bool leaving_ = false;
  bool told_drained_ = false;
  bool peer_drained_ = false;
  bool report_now_ = false;
  bool behind_ = false;       ///< there is something in `later_`
  std::size_t unpacked_ = 0;  ///< this link's part of `Commons::unpacked_`
  std::array<std::string, kLanes> later_;
  std::optional<Error> error_;

  Seconds open_by_;
  Seconds leave_by_{0};
  std::optional<Seconds> report_by_;
  std::optional<Seconds> memory_at_;  ///< when to look for it again
  Seconds used_at_;

  std::uint64_t pong_ = 0;  ///< the number of the last ping
  // Since this side's last change of key.
  Seconds keyed_at_;
  std::uint64_t keyed_records_ = 0;
  std::uint64_t keyed_bytes_ = 0;
};

}  // namespace peercore::link
