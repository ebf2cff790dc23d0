#include "peercore/net/http_origin.hpp"

#include <algorithm>
#include <utility>

#include "peercore/base/assert.hpp"
#include "peercore/net/http_connection.hpp"

namespace peercore::net {

using pool::PeerSlots;

namespace {

/// How long connecting may take without a timeout.
constexpr Seconds kNever{1.0e9};

}  // namespace

void HttpLoop::uncork() {
  corked = false;
  // By index: what the observer of a failure does may add to them, or take out.
  for (std::size_t i = 0; i < unsent.size(); ++i) {
    if (HttpConnection* const connection = std::exchange(unsent[i], nullptr)) {
      connection->flush();
    }
  }
  unsent.clear();
}

void HttpExchange::on_timer(Timer /*timer*/, std::uint64_t /*tag*/) { origin_->timed_out(*this); }

void HttpExchange::rewind() noexcept {
  state_ = State::fresh;
  connection_ = nullptr;
  os_error = 0;
  written_ = 0;
  sent_ = false;
  reused_ = false;
  resendable_ = false;
}

HttpOrigin::HttpOrigin(HttpLoop& loop, HttpOriginSettings settings)
    : loop_(loop), settings_(std::move(settings)), slots_(settings_.slots) {}

HttpOrigin::~HttpOrigin() {
  loop_.driver.cancel(expiry_);
  if (settings_.totals != nullptr) {
    settings_.totals->add(*this);
  }
}

void HttpTotals::add(const HttpOrigin& origin) noexcept {
  requests.requests += origin.counters().requests;
  requests.resent += origin.counters().resent;
  requests.unsolicited += origin.counters().unsolicited;
  slots += origin.slots().counters();
  in_use += origin.slots().in_use();
  idle += origin.slots().idle();
  waiting += origin.slots().waiting();
}

// ---- acquire

void HttpOrigin::submit(HttpExchange& exchange, Seconds now) {
  PEERCORE_ASSERT(!exchange.pending());
  exchange.origin_ = this;
  exchange.submitted_at_ = exchange.resent_ ? exchange.submitted_at_ : now;
  counters_.requests += exchange.request.only_connect || exchange.request.placeholder || exchange.resent_ ? 0U : 1U;
  if (exchange.lease != nullptr && exchange.lease->connection() != nullptr) {
    const HttpConnection& leased = *exchange.lease->connection();
    if (&leased.origin() != this) {
      exchange.lease->end();
    } else if (leased.exchange() == nullptr) {
      reuse(exchange, leased.id(), now);
      return;
    }
  }
  const PeerSlots::Acquired acquired =
      exchange.request.placeholder ? slots_.acquire_placeholder(now) : slots_.acquire(now);
  switch (acquired.kind) {
    case PeerSlots::Acquired::Kind::reuse:
      reuse(exchange, acquired.connection, now);
      return;
    case PeerSlots::Acquired::Kind::open:
      open(exchange, acquired.connection);
      return;
    case PeerSlots::Acquired::Kind::wait:
      break;
  }
  exchange.state_ = HttpExchange::State::waiting;
  exchange.waiter_ = acquired.waiter;
  const std::size_t index = PeerSlots::index_of(acquired.waiter);
  if (index >= waiting_.size()) {
    waiting_.resize(index + 1, nullptr);
  }
  PEERCORE_ASSERT(waiting_[index] == nullptr);
  waiting_[index] = &exchange;
  start_timer(exchange, exchange.deadlines.connect_by);
}

// The earlier of `when` and the total deadline.
void HttpOrigin::start_timer(HttpExchange& exchange, const std::optional<Seconds>& when) {
  loop_.driver.cancel(exchange.timer_);
  const std::optional<Seconds>& last = exchange.deadlines.done_by;
  if (when || last) {
    const Seconds first = when && last ? std::min(*when, *last) : when.value_or(last.value_or(Seconds{}));
    exchange.timer_ = loop_.driver.schedule(first, exchange);
  }
}

// Reads do not move the timer: when it fires early it is set anew.
void HttpOrigin::start_read_timer(HttpExchange& exchange, Seconds silent_since) {
  const std::optional<Seconds>& timeout = exchange.deadlines.read_timeout;
  start_timer(exchange, timeout ? std::optional(silent_since + *timeout) : std::nullopt);
}

void HttpOrigin::open(HttpExchange& exchange, ConnectionId id) {
  const std::size_t index = PeerSlots::index_of(id);
  if (index >= connections_.size()) {
    connections_.resize(index + 1);
  }
  exchange.state_ = HttpExchange::State::connected;
  PEERCORE_ASSERT(connections_[index] == nullptr);
  connections_[index] = std::make_unique<HttpConnection>(*this, id, exchange);
  exchange.connection_ = connections_[index].get();
  const Seconds now = loop_.driver.now();
  start_read_timer(exchange, now);
  if (exchange.request.placeholder) {
    slots_.mark_placeholder(id);
    exchange.head_arrived_ = true;
    exchange.observer_->on_progress(exchange);
    return;
  }
  if (settings_.idle_limit != nullptr) {
    settings_.idle_limit->refresh();
  }
  const Seconds dial_by = now + exchange.deadlines.dial_timeout.value_or(kNever);
  connections_[index]->dial(std::min(exchange.deadlines.connect_by.value_or(dial_by), dial_by));
}

// Validate, use.
void HttpOrigin::reuse(HttpExchange& exchange, ConnectionId id, Seconds now) {
  connection(id).leave_idle_limit();
  const HttpRequest& request = exchange.request;
  const bool resendable =
      !request.upload && (request.idempotent || (request.reuse_idle && connection(id).is_long_idle(now)));
  if (request.placeholder || connection(id).version() != settings_of(exchange).version ||
      connection(id).stale(now, resendable)) {
    destroy(id);
    open(exchange, slots_.replace(id));
    return;
  }
  exchange.state_ = HttpExchange::State::connected;
  exchange.reused_ = true;
  exchange.resendable_ = resendable;
  exchange.connection_ = &connection(id);
  start_read_timer(exchange, now);
  connection(id).start(exchange);
}

void HttpOrigin::grant(const PeerSlots::Grant& granted, Seconds now) {
  HttpExchange& exchange = *std::exchange(waiting_[PeerSlots::index_of(granted.waiter)], nullptr);
  PEERCORE_ASSERT(exchange.state_ == HttpExchange::State::waiting && exchange.waiter_ == granted.waiter);
  if (granted.open) {
    open(exchange, granted.connection);
  } else {
    reuse(exchange, granted.connection, now);
  }
}

// ---- release, evict

void HttpOrigin::on_response(HttpConnection& from, bool reusable, Seconds keep_for) {
  HttpExchange& exchange = *from.exchange();
  PEERCORE_ASSERT(exchange.state_ == HttpExchange::State::connected && exchange.connection_ == &from);
  from.detach();
  exchange.connection_ = nullptr;
  const Seconds now = loop_.driver.now();
  if (!exchange.request.only_connect) {
    from.rest(now);
  }
  if (!reusable || !from.is_leased()) {
    put_back(from, reusable, now, keep_for);
  }
  complete(exchange, std::nullopt, now);
}

void HttpOrigin::put_back(HttpConnection& from, bool reusable, Seconds now, Seconds keep_for) {
  const ConnectionId id = from.id();
  const PeerSlots::Released released = slots_.released(id, reusable, now, keep_for);
  switch (released.kind) {
    case PeerSlots::Released::Kind::handed:
      grant(released.grant, now);
      break;
    case PeerSlots::Released::Kind::kept:
      watch_expiry();
      if (settings_.idle_limit != nullptr) {
        settings_.idle_limit->add(from, *loop_.driver.inbox(), IdleLimit::Closing::inline_on_own_loop);
      }
      break;
    case PeerSlots::Released::Kind::close:
      drop(id);
      break;
  }
}

void HttpOrigin::on_broken(HttpConnection& from, Error error, bool response_started) {
  HttpExchange* exchange = from.exchange();
  const bool undelivered = exchange != nullptr && from.undelivered();
  from.detach();
  drop(from.id());
  if (exchange == nullptr) {
    return;
  }
  const bool harmless = exchange->resendable_ || undelivered;
  const bool again = exchange->reused_ && !response_started && !exchange->resent_ && harmless &&
                     !exchange->request.upload && error.code == Errc::connection_lost;
  if (again) {
    ++counters_.resent;
    if (std::optional<Seconds>& connect_by = exchange->deadlines.connect_by) {
      *connect_by += loop_.driver.now() - exchange->submitted_at_;  // what is left of it was for the first connection
    }
    exchange->rewind();
    exchange->resent_ = true;
    exchange->sent_before_resend_ = !undelivered;
    // Others that were kept have most likely died as well: the peer was restarted, or its timeout has passed.
    for (const ConnectionId id : slots_.retire()) {
      drop(id);
    }
    submit(*exchange);
    return;
  }
  complete(*exchange, std::move(error));
}

void HttpOrigin::on_ended_idle(HttpConnection& from, bool unsolicited) {
  counters_.unsolicited += unsolicited ? 1U : 0U;
  drop(from.id());
}

void HttpOrigin::on_idle_limit(HttpConnection& from) {
  if (slots_.evict_idle(from.id())) {
    drop(from.id());
  }
}

void HttpOrigin::drop(ConnectionId id) {
  destroy(id);
  if (const auto granted = slots_.closed(id)) {
    grant(*granted, loop_.driver.now());
  }
}

void HttpOrigin::complete(HttpExchange& exchange, std::optional<Error> error, Seconds now) {
  loop_.driver.cancel(exchange.timer_);
  exchange.ended_at_ = now;
  exchange.state_ = HttpExchange::State::done;
  exchange.connection_ = nullptr;
  exchange.error = std::move(error);
  exchange.observer_->on_progress(exchange);
}

// ---- time

void HttpOrigin::timed_out(HttpExchange& exchange) {
  PEERCORE_ASSERT(exchange.pending());
  const Seconds now = loop_.driver.now();
  const bool whole = exchange.deadlines.done_by && *exchange.deadlines.done_by <= now;
  const bool waiting = exchange.state_ == HttpExchange::State::waiting;
  if (const std::optional<Seconds>& timeout = exchange.deadlines.read_timeout; timeout && !whole && !waiting) {
    const Seconds silent_since = exchange.connection_->waits_for_peer() ? exchange.active_at_ : now;
    if (silent_since + *timeout > now) {
      start_read_timer(exchange, silent_since);
      return;
    }
    exchange.read_timed_out = true;
  }
  cancel(exchange);
  if (whole || !waiting) {
    complete(exchange, Error{Errc::request_timeout, {}});
  } else {
    complete(exchange,
             Error{Errc::pool_saturated, "all " + std::to_string(slots_.limits().max_connections) + " connections to " +
                                             settings_of(exchange).target.text() + " are busy"});
  }
}

void HttpOrigin::on_timer(Timer /*timer*/, std::uint64_t /*tag*/) {
  expiry_at_ = PeerSlots::kForever;
  for (const ConnectionId id : slots_.expire(loop_.driver.now())) {
    drop(id);
  }
  watch_expiry();
}

// A timer that is early finds nothing and is set anew: releases need not touch it.
void HttpOrigin::watch_expiry() {
  const Seconds next = slots_.next_expiry();
  if (next < expiry_at_) {
    loop_.driver.cancel(expiry_);
    expiry_at_ = next;
    expiry_ = loop_.driver.schedule(next, *this);
  }
}

// ---- cancelling, streaming, closing

void HttpOrigin::cancel(HttpExchange& exchange) {
  if (!exchange.pending()) {
    return;
  }
  loop_.driver.cancel(exchange.timer_);
  exchange.ended_at_ = loop_.driver.now();
  const bool waiting = std::exchange(exchange.state_, HttpExchange::State::done) == HttpExchange::State::waiting;
  if (waiting) {
    waiting_[PeerSlots::index_of(exchange.waiter_)] = nullptr;
    static_cast<void>(slots_.cancel(exchange.waiter_));
    return;
  }
  HttpConnection& at = *std::exchange(exchange.connection_, nullptr);
  PEERCORE_ASSERT(at.exchange() == &exchange);
  at.detach();
  drop(at.id());
}

void HttpOrigin::send(HttpExchange& exchange, std::string_view bytes, bool last) {
  if (!exchange.pending()) {
    return;
  }
  std::string& queued = exchange.request.bytes;
  if (exchange.written_ == queued.size()) {
    queued.clear();
    exchange.written_ = 0;
  }
  queued.append(bytes);
  exchange.upload_ended_ = last;
  if (exchange.connection_ != nullptr) {
    exchange.connection_->flush();
  }
}

std::string HttpOrigin::take_body(HttpExchange& exchange) {
  std::string taken = std::exchange(exchange.response.body, {});
  exchange.response.room = {};
  exchange.response.in_room = 0;
  if (exchange.connection_ != nullptr && exchange.pending()) {
    exchange.connection_->resume();
  }
  return taken;
}

bool HttpOrigin::gather_body(HttpExchange& exchange) {
  return exchange.request.streaming && exchange.connection_ != nullptr && exchange.connection_->gather();
}

void HttpOrigin::retire() {
  for (const ConnectionId id : slots_.retire()) {
    drop(id);
  }
  pool::SlotLimits limits = slots_.limits();
  limits.max_keepalive = 0;
  static_cast<void>(slots_.reconfigure(limits, loop_.driver.now()));  // nothing is idle now: no change to carry out
}

void HttpOrigin::reconfigure(const pool::SlotLimits& limits) {
  for (const ConnectionId id : slots_.retire()) {
    drop(id);
  }
  const Seconds now = loop_.driver.now();
  const PeerSlots::Changes changes = slots_.reconfigure(limits, now);  // nothing is idle, so nothing is to be closed
  for (const PeerSlots::Grant& granted : changes.grants) {
    grant(granted, now);
  }
}

void HttpOrigin::close(const Error& error) {
  // Looked for anew each time: an observer may cancel other exchanges, which may be gone then.
  while (HttpExchange* const exchange = any_pending()) {
    cancel(*exchange);
    complete(*exchange, error);
  }
  for (const std::unique_ptr<HttpConnection>& each : connections_) {
    if (each != nullptr) {
      drop(each->id());
    }
  }
}

HttpExchange* HttpOrigin::any_pending() noexcept {
  while (!waiting_.empty() && waiting_.back() == nullptr) {
    waiting_.pop_back();
  }
  if (!waiting_.empty()) {
    return waiting_.back();
  }
  const auto used = std::find_if(connections_.begin(), connections_.end(), [](const auto& connection) {
    return connection != nullptr && connection->exchange() != nullptr;
  });
  return used != connections_.end() ? (*used)->exchange() : nullptr;
}

// ---- connections

HttpConnection& HttpOrigin::connection(ConnectionId id) const noexcept {
  return *connections_[PeerSlots::index_of(id)];
}

void HttpOrigin::destroy(ConnectionId id) noexcept { connections_[PeerSlots::index_of(id)].reset(); }

}  // namespace peercore::net
