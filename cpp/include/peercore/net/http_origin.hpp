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

  /// From here on requests are kept until `uncork`, which sends them in one go: their server then finds the next one
  /// there when it has answered the first, and need not be woken for each.
  void cork() noexcept { corked = true; }
  /// So many are sent at the latest: what other Tasks do meanwhile may take long.
  static constexpr std::size_t kMostUnsent = 8;
  void uncork();

  bool corked = false;
  std::vector<HttpConnection*> unsent;  ///< null where the connection has gone meanwhile
};

/// Where an origin's requests go, how many connections it may have, and what its answers may cost.
struct HttpOriginSettings {
  DialTarget target;
  pool::SlotLimits slots;
  wire::http::ParserLimits parser;
  wire::http::DecoderLimits decoder;
  std::shared_ptr<HttpTotals> totals;  ///< where its counters go at its end; null: nowhere
};

/// The connections of one event loop to one peer, and the requests that wait for one.
///
/// Thread safety: none; everything happens on the loop's thread. Ownership: exchanges are their callers', connections
/// the origin's. What goes wrong with a request reaches its exchange, never the caller of `submit`.
/// Life of a connection: acquire (an idle one, or opened) -> validate (one that was idle is looked at before it is used
/// again) -> use -> release -> evict.
class HttpOrigin final : private TimerHeap::Handler {
 public:
  struct Counters {
    std::uint64_t requests = 0;
    std::uint64_t resent = 0;       ///< sent again because their kept connection had died
    std::uint64_t unsolicited = 0;  ///< connections closed because bytes came that nobody had asked for (F39)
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
  /// The caller has lost interest: no call of the observer follows. A connection that was at it is closed.
  void cancel(HttpExchange& exchange);
  /// `upload`: the next part of the body, framed already.
  void send(HttpExchange& exchange, std::string_view bytes, bool last);
  /// `streaming`: what has come of the body, which lets the peer send more.
  [[nodiscard]] std::string take_body(HttpExchange& exchange);

  /// Others will take the requests to come: connections in use end with their answers, also those that are opened yet
  /// for requests that wait, and none is kept.
  void retire();
  /// Ends all connections; what is pending fails with `error`.
  void close(const Error& error);

  [[nodiscard]] const pool::PeerSlots& slots() const noexcept { return slots_; }
  [[nodiscard]] const Counters& counters() const noexcept { return counters_; }

 private:
  friend class HttpConnection;
  friend class HttpExchange;
  using ConnectionId = pool::PeerSlots::ConnectionId;

  void on_timer(Timer timer, std::uint64_t tag) override;
  void start_timer(HttpExchange& exchange, const std::optional<Seconds>& when);
  void start_read_timer(HttpExchange& exchange, Seconds silent_since);
  void timed_out(HttpExchange& exchange);
  /// One that waits if there is any: it would be given the connection of one that is cancelled. Null: none is pending.
  [[nodiscard]] HttpExchange* any_pending() noexcept;
  void open(HttpExchange& exchange, ConnectionId id);
  void reuse(HttpExchange& exchange, ConnectionId id, Seconds now);
  void grant(const pool::PeerSlots::Grant& granted, Seconds now);
  void watch_expiry();
  [[nodiscard]] HttpConnection& connection(ConnectionId id) const noexcept;
  void destroy(ConnectionId id) noexcept;
  /// Takes the connection out of the pool; whoever waits may open another one.
  void drop(ConnectionId id);
  void complete(HttpExchange& exchange, std::optional<Error> error) {
    complete(exchange, std::move(error), loop_.driver.now());
  }
  void complete(HttpExchange& exchange, std::optional<Error> error, Seconds now);
  /// A connection is free: to whoever waits for one, among the idle ones, or closed.
  void put_back(HttpConnection& from, bool reusable, Seconds now, Seconds keep_for);

  // What connections report. The connection may be gone afterwards.
  void on_answered(HttpConnection& from, bool reusable, Seconds keep_for);
  void on_broken(HttpConnection& from, Error error, bool answer_started);
  void on_ended_idle(HttpConnection& from, bool unsolicited);

  HttpLoop& loop_;
  HttpOriginSettings settings_;
  pool::PeerSlots slots_;
  std::vector<std::unique_ptr<HttpConnection>> connections_;  ///< by PeerSlots::index_of
  std::vector<HttpExchange*> waiting_;                        ///< by PeerSlots::index_of; those that wait
  Timer expiry_;
  Seconds expiry_at_ = pool::PeerSlots::kForever;
  Counters counters_;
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
