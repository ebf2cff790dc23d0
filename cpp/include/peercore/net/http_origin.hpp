#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "peercore/base/result.hpp"
#include "peercore/net/dialer.hpp"
#include "peercore/net/http_exchange.hpp"
#include "peercore/net/loop_driver.hpp"
#include "peercore/pool/peer_slots.hpp"
#include "peercore/wire/http/content_decoder.hpp"
#include "peercore/wire/http/response_parser.hpp"

namespace peercore::net {

class HttpConnection;
class IdleLimit;
struct HttpTotals;

/// What the origins of one loop share.
struct HttpLoop {
  /// Bytes received at a time. A megabyte takes 16 reads; the buffer is one for all connections, so an idle one has
  /// none.
  static constexpr std::size_t kReadSize = std::size_t{64} << 10U;

  HttpLoop(LoopDriver& loop, Dialer connector) : driver(loop), dialer(std::move(connector)) {}

  LoopDriver& driver;
  Dialer dialer;
  std::unique_ptr<char[]> buffer = std::make_unique<char[]>(kReadSize);  // NOLINT(modernize-avoid-c-arrays)

  /// Batches requests until `uncork` sends them together, so that the server is not woken once for each.
  void cork() noexcept { corked = true; }
  /// A batch of this size is sent at once: other Tasks may run for long.
  static constexpr std::size_t kMaxUnsent = 8;
  void uncork();

  bool corked = false;
  std::vector<HttpConnection*> unsent;  ///< null where the connection has gone meanwhile
};

/// Where an origin's requests go, how many connections it may have, and the limits on its responses.
struct HttpOriginSettings {
  DialTarget target;
  pool::SlotLimits slots;
  wire::http::ParserLimits parser;
  wire::http::DecoderLimits decoder;
  std::shared_ptr<HttpTotals> totals;  ///< where its counters go at its end; null: nowhere
  std::uint64_t version = 0;           ///< a connection serves only requests of the version that it was opened for
  IdleLimit* idle_limit = nullptr;     ///< what it shares with other origins; null: no such limit
};

/// The connections of one event loop to one peer, and the requests that wait for one.
///
/// Thread safety: none; everything happens on the loop's thread. Ownership: exchanges are their callers', connections
/// the origin's. What goes wrong with a request reaches its exchange, never the caller of `submit`.
/// Life of a connection: acquire (an idle one, or opened) -> validate (one that was idle is checked before it is used
/// again) -> use -> release -> evict.
class HttpOrigin final : private TimerHeap::Handler {
 public:
  struct Counters {
    std::uint64_t requests = 0;
    std::uint64_t resent = 0;       ///< sent again because their kept connection had died
    std::uint64_t unsolicited = 0;  ///< connections closed for bytes that arrived without a request
  };

  HttpOrigin(HttpLoop& loop, HttpOriginSettings settings);
  HttpOrigin(const HttpOrigin&) = delete;
  HttpOrigin& operator=(const HttpOrigin&) = delete;
  /// Precondition: nothing is pending (`close`).
  ~HttpOrigin();

  /// Sends the request at once if a connection is free, else as soon as one is. Calls the observer at once only when
  /// it fails at once, or has nothing to send.
  void submit(HttpExchange& exchange) { submit(exchange, loop_.driver.now()); }
  void submit(HttpExchange& exchange, Seconds now);
  /// Abandons the exchange and closes its connection. The observer is not called again.
  void cancel(HttpExchange& exchange);
  /// `upload`: the next part of the body, framed already.
  void send(HttpExchange& exchange, std::string_view bytes, bool last);
  /// `streaming`: takes the part of the body received so far, which resumes reading. If that part is in the
  /// observer's room, the result is empty, and the room is no longer written to.
  [[nodiscard]] std::string take_body(HttpExchange& exchange);
  /// `streaming`: asks the observer for one room for the unread part and up to 64 MiB more, and reads until that is
  /// full. An earlier room must stay valid during this call. Returns false, and changes nothing, if the rest is short,
  /// compressed or of unknown length.
  [[nodiscard]] static bool gather_body(HttpExchange& exchange);

  /// Keeps no connection from now on. Pending requests finish, and then their connections close.
  void retire();
  /// Reuses none of the present connections. The busy ones count toward the new limits until they close.
  void reconfigure(const pool::SlotLimits& limits);
  /// Ends all connections; what is pending fails with `error`.
  void close(const Error& error);

  [[nodiscard]] const pool::PeerSlots& slots() const noexcept { return slots_; }
  [[nodiscard]] const Counters& counters() const noexcept { return counters_; }

 private:
  friend class HttpConnection;
  friend class HttpExchange;
  using ConnectionId = pool::PeerSlots::ConnectionId;

  [[nodiscard]] const HttpOriginSettings& settings_of(const HttpExchange& exchange) const noexcept {
    return exchange.settings != nullptr ? *exchange.settings : settings_;
  }
  void on_timer(Timer timer, std::uint64_t tag) override;
  void start_timer(HttpExchange& exchange, const std::optional<Seconds>& when);
  void start_read_timer(HttpExchange& exchange, Seconds silent_since);
  void timed_out(HttpExchange& exchange);
  /// Prefers a waiter, which would otherwise get the connection of a cancelled exchange. Null: none is pending.
  [[nodiscard]] HttpExchange* any_pending() noexcept;
  void open(HttpExchange& exchange, ConnectionId id);
  void reuse(HttpExchange& exchange, ConnectionId id, Seconds now);
  void grant(const pool::PeerSlots::Grant& granted, Seconds now);
  void watch_expiry();
  [[nodiscard]] HttpConnection& connection(ConnectionId id) const noexcept;
  void destroy(ConnectionId id) noexcept;
  /// Takes the connection out of the pool; a waiter may open another one.
  void drop(ConnectionId id);
  void complete(HttpExchange& exchange, std::optional<Error> error) {
    complete(exchange, std::move(error), loop_.driver.now());
  }
  void complete(HttpExchange& exchange, std::optional<Error> error, Seconds now);
  /// A connection is free: it goes to a waiter, becomes idle, or is closed.
  void put_back(HttpConnection& from, bool reusable, Seconds now, Seconds keep_for);

  // What connections report. The connection may be gone afterwards.
  void on_response(HttpConnection& from, bool reusable, Seconds keep_for);
  void on_broken(HttpConnection& from, Error error, bool response_started);
  void on_ended_idle(HttpConnection& from, bool unsolicited);
  void on_idle_limit(HttpConnection& from);

  HttpLoop& loop_;
  HttpOriginSettings settings_;
  pool::PeerSlots slots_;
  std::vector<std::unique_ptr<HttpConnection>> connections_;  ///< by PeerSlots::index_of
  std::vector<HttpExchange*> waiting_;                        ///< by PeerSlots::index_of; those that wait
  Timer expiry_;
  Seconds expiry_at_ = pool::PeerSlots::kForever;
  Counters counters_;
  std::size_t dials_ = 0;
};

/// What several origins have counted together.
struct HttpTotals {
  HttpOrigin::Counters requests;
  pool::PeerSlots::Counters slots;
  std::size_t in_use = 0;
  std::size_t idle = 0;
  std::size_t waiting = 0;

  void add(const HttpOrigin& origin) noexcept;
};

}  // namespace peercore::net
