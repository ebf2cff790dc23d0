#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "peercore/net/dialer.hpp"
#include "peercore/net/http_exchange.hpp"
#include "peercore/net/http_origin.hpp"
#include "peercore/net/idle_limit.hpp"
#include "peercore/net/poller.hpp"
#include "peercore/net/stream.hpp"
#include "peercore/pool/peer_slots.hpp"
#include "peercore/wire/http/content_decoder.hpp"
#include "peercore/wire/http/response_parser.hpp"

namespace peercore::net {

/// One connection to a peer: connects, carries a request and its response, waits for the next. HttpOrigin owns it and
/// decides what it is used for.
///
///   State     `stream_`  `exchange_`  Next
///   dialling  null       set          busy once connected; a placeholder stays here
///   busy      set        set          idle after the response, if the connection is reusable
///   idle      set        null         busy at `start`
///
/// What ends a use (`on_response`, `on_broken`, `on_ended_idle` of the origin) may destroy the connection or start its
/// next use: nothing of it is touched after such a report.
class HttpConnection final : public IdleLimit::Connection, private Poller::Handler {
 public:
  /// `exchange`: the one it is opened for.
  HttpConnection(HttpOrigin& origin, pool::PeerSlots::ConnectionId id, HttpExchange& exchange);
  HttpConnection(const HttpConnection&) = delete;
  HttpConnection& operator=(const HttpConnection&) = delete;
  ~HttpConnection() override;

  /// Begins to connect, until `deadline`; the exchange is sent once that is done.
  void dial(Seconds deadline);
  /// Sends the exchange on an idle connection.
  void start(HttpExchange& exchange);
  /// A response has ended, so the peer counts the connection as idle from `now` on.
  void rest(Seconds now) noexcept { idle_since_ = now; }
  /// Writes as much of the rest of the request as the socket takes. False when the connection may have been destroyed.
  bool flush();
  /// Resumes reading after the observer has taken the buffered body.
  void resume();
  /// As `HttpOrigin::gather_body`. It may end this use of the connection.
  [[nodiscard]] bool gather();
  /// Whether the peer closed it, or sent unsolicited bytes, while it was idle. Right after the last response, a request
  /// that can be resent is not worth the system call. For any other request, a connection that the peer may be about to
  /// close is stale too.
  [[nodiscard]] bool stale(Seconds now, bool repeatable);
  /// Whether it has been idle for longer than a peer that announces no timeout is trusted to keep it.
  [[nodiscard]] bool is_long_idle(Seconds now) const noexcept;
  /// Whether silence counts toward the read timeout: the response is being read, and the request is either sent
  /// completely or blocked by a peer that has begun to stream its response.
  [[nodiscard]] bool waits_for_peer() const noexcept;
  /// Whether the peer cannot have received any of the request: nothing was written, or the peer had closed its side
  /// before the first byte arrived.
  [[nodiscard]] bool undelivered() const noexcept;

  [[nodiscard]] pool::PeerSlots::ConnectionId id() const noexcept { return id_; }
  /// The version of the settings that this connection was opened with.
  [[nodiscard]] std::uint64_t version() const noexcept { return version_; }
  /// Null while it is idle.
  [[nodiscard]] HttpExchange* exchange() const noexcept { return exchange_; }
  void detach() noexcept { exchange_ = nullptr; }
  [[nodiscard]] const HttpOrigin& origin() const noexcept { return origin_; }
  [[nodiscard]] bool is_leased() const noexcept { return lease_ != nullptr; }
  void end_lease();

 private:
  /// How long a peer that announces no timeout is trusted to keep an idle connection. Many close it after 5 s.
  static constexpr Seconds kAssumedKeepAlive{4.0};

  void on_ready(std::uint32_t events) override;
  void close_idle() override { origin_.on_idle_limit(*this); }
  void on_dialed(Result<std::unique_ptr<Stream>> dialed);

  void attach(HttpExchange& exchange) noexcept;
  void begin();
  void idle_event();
  void read();
  void request_stream_room() noexcept;
  [[nodiscard]] std::span<char> read_buffer() const noexcept;
  [[nodiscard]] bool feed(std::string_view bytes);
  [[nodiscard]] bool on_head();
  [[nodiscard]] bool on_data(std::string_view data);
  [[nodiscard]] bool peer_keeps_it() const noexcept;
  void on_complete(bool clean);
  void peer_closed();
  void fail(Error error);
  void notify() noexcept;
  void record_activity() noexcept;
  void watch();

  HttpOrigin& origin_;
  pool::PeerSlots::ConnectionId id_;
  std::uint64_t version_;
  HttpExchange* exchange_ = nullptr;
  HttpLease* lease_ = nullptr;
  std::unique_ptr<Dial> dialing_;
  std::unique_ptr<Stream> stream_;
  wire::http::ResponseParser parser_;
  std::unique_ptr<wire::http::ContentDecoder> decoder_;
  std::string leftover_;  ///< received, but not enough of it for the parser to go on
  Seconds idle_since_{0.0};
  Seconds keep_for_ = pool::PeerSlots::kForever;
  Seconds assumed_keep_alive_ = kAssumedKeepAlive;  ///< shorter for a server that is known to close sooner
  int last_status_ = 0;
  bool peer_closed_ = false;
  bool reading_paused_ = false;
  std::optional<Error> write_error_;  ///< nothing more can be sent; what the peer said before is still read
};

}  // namespace peercore::net
