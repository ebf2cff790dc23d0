#include "peercore/pool/peer_slots.hpp"

#include <algorithm>

#include "peercore/base/assert.hpp"

namespace peercore::pool {

PeerSlots::Counters& PeerSlots::Counters::operator+=(const Counters& other) noexcept {
  opened += other.opened;
  reused += other.reused;
  waited += other.waited;
  for (std::size_t i = 0; i < kEvictions; ++i) {
    evicted.at(i) += other.evicted.at(i);
  }
  return *this;
}

bool PeerSlots::is_consistent() const noexcept {
  return idle() + closing_ <= connections() && waiting() == waiters_.size() && (waiting() == 0 || !may_open());
}

bool PeerSlots::may_open() const noexcept {
  return limits_.max_connections == 0 || connections_.size() < limits_.max_connections;
}

bool PeerSlots::over_limit() const noexcept {
  return limits_.max_connections != 0 && connections_.size() - closing_ > limits_.max_connections;
}

Seconds PeerSlots::expiry(const Connection& connection) const noexcept {
  return connection.idle_since + std::min(connection.keep_for, limits_.keepalive_timeout);
}

Seconds PeerSlots::surplus_expiry() noexcept {
  return idle() > limits_.max_keepalive ? connections_.find(connections_.front())->idle_since + kSurplusGrace
                                        : kForever;
}

PeerSlots::ConnectionId PeerSlots::open() {
  ++counters_.opened;
  return connections_.insert({});
}

PeerSlots::Grant PeerSlots::grant(ConnectionId id, bool open) {
  PEERCORE_ASSERT(waiting() > 0 && connections_.find(id)->state == State::in_use);
  const WaiterId first = waiters_.front();
  waiters_.erase(first);
  return {first, id, open};
}

void PeerSlots::evict(ConnectionId id, Eviction why) noexcept {
  Connection& connection = *connections_.find(id);
  PEERCORE_ASSERT(connection.state != State::closing);
  connections_.unlink(id);
  connection.state = State::closing;
  ++closing_;
  counters_.evicted[static_cast<std::size_t>(why)] += connection.placeholder ? 0U : 1U;
}

void PeerSlots::update_next_expiry() noexcept {
  next_expiry_ = surplus_expiry();
  for (ConnectionId id = connections_.front(); id != 0; id = connections_.after(id)) {
    next_expiry_ = std::min(next_expiry_, expiry(*connections_.find(id)));
  }
}

// ---- one request

PeerSlots::Acquired PeerSlots::acquire(Seconds now) {
  PEERCORE_ASSERT(is_consistent());
  if (waiting() == 0) {
    for (ConnectionId id = connections_.back(); id != 0; id = connections_.before(id)) {
      Connection& connection = *connections_.find(id);
      PEERCORE_ASSERT(connection.state == State::idle);
      if (expiry(connection) > now) {
        connections_.unlink(id);
        connection.state = State::in_use;
        ++counters_.reused;
        return {Acquired::Kind::reuse, id, 0};
      }
    }
    if (may_open()) {
      return {Acquired::Kind::open, open(), 0};
    }
  }
  const WaiterId waiter = waiters_.insert({});
  waiters_.link(waiter);
  ++counters_.waited;
  return {Acquired::Kind::wait, 0, waiter};
}

PeerSlots::Acquired PeerSlots::acquire_placeholder(Seconds now) {
  return waiting() == 0 && may_open() ? Acquired{Acquired::Kind::open, open(), 0} : acquire(now);
}

PeerSlots::Released PeerSlots::released(ConnectionId id, bool reusable, Seconds now, Seconds keep_for) {
  PEERCORE_ASSERT(is_consistent());
  Connection* connection = connections_.find(id);
  if (connection == nullptr || connection->state == State::idle || connection->state == State::closing) {
    return {Released::Kind::close, {}};
  }
  const Seconds until = now + std::min(keep_for, limits_.keepalive_timeout);
  std::optional<Eviction> why;
  if (!reusable) {
    why = Eviction::not_reusable;
  } else if (connection->state == State::retiring || over_limit()) {
    why = Eviction::retired;
  } else if (waiting() == 0 && limits_.max_keepalive == 0) {
    why = Eviction::idle_limit;
  } else if (waiting() == 0 && !(until > now)) {
    why = Eviction::expired;
  }
  if (why) {
    evict(id, *why);
    return {Released::Kind::close, {}};
  }
  if (waiting() != 0) {
    ++counters_.reused;
    return {Released::Kind::handed, grant(id, false)};
  }
  connection->state = State::idle;
  connection->idle_since = now;
  connection->keep_for = keep_for;
  connections_.link(id);
  next_expiry_ = std::min({next_expiry_, until, surplus_expiry()});
  return {Released::Kind::kept, {}};
}

std::optional<PeerSlots::Grant> PeerSlots::closed(ConnectionId id) {
  PEERCORE_ASSERT(is_consistent());
  Connection* connection = connections_.find(id);
  if (connection == nullptr) {
    return std::nullopt;
  }
  if (connection->state != State::closing) {
    evict(id, connection->state == State::idle ? Eviction::stale : Eviction::failed);
  }
  connections_.erase(id);
  --closing_;
  if (connections_.linked() == 0) {
    next_expiry_ = kForever;
  }
  if (waiting() == 0 || !may_open()) {
    return std::nullopt;
  }
  return grant(open(), true);
}

PeerSlots::ConnectionId PeerSlots::replace(ConnectionId id) {
  PEERCORE_ASSERT(connections_.find(id) != nullptr && connections_.find(id)->state <= State::retiring);
  connections_.erase(id);
  ++counters_.evicted[static_cast<std::size_t>(Eviction::stale)];
  return open();
}

void PeerSlots::mark_placeholder(ConnectionId id) noexcept {
  connections_.find(id)->placeholder = true;
  --counters_.opened;
}

bool PeerSlots::evict_idle(ConnectionId id) noexcept {
  const Connection* const connection = connections_.find(id);
  if (connection == nullptr || connection->state != State::idle) {
    return false;
  }
  evict(id, Eviction::idle_limit);
  return true;
}

bool PeerSlots::cancel(WaiterId id) noexcept {
  if (waiters_.find(id) == nullptr) {
    return false;
  }
  waiters_.erase(id);
  return true;
}

// ---- all connections

std::vector<PeerSlots::ConnectionId> PeerSlots::expire(Seconds now) {
  std::vector<ConnectionId> old;
  for (ConnectionId id = connections_.front(); id != 0;) {
    const ConnectionId next = connections_.after(id);
    if (!(expiry(*connections_.find(id)) > now)) {
      evict(id, Eviction::expired);
      old.push_back(id);
    }
    id = next;
  }
  while (surplus_expiry() <= now) {
    old.push_back(connections_.front());
    evict(old.back(), Eviction::idle_limit);
  }
  update_next_expiry();
  return old;
}

PeerSlots::Changes PeerSlots::reconfigure(const SlotLimits& limits, Seconds now) {
  limits_ = limits;
  Changes changes;
  changes.close = expire(now);
  while (connections_.linked() > limits_.max_keepalive || (connections_.linked() != 0 && over_limit())) {
    const ConnectionId oldest = connections_.front();
    const bool idle_limit = connections_.linked() > limits_.max_keepalive;
    evict(oldest, idle_limit ? Eviction::idle_limit : Eviction::retired);
    changes.close.push_back(oldest);
  }
  update_next_expiry();
  while (waiting() != 0 && may_open()) {
    changes.grants.push_back(grant(open(), true));
  }
  PEERCORE_ASSERT(is_consistent());
  return changes;
}

std::vector<PeerSlots::ConnectionId> PeerSlots::retire() {
  std::vector<ConnectionId> idle;
  idle.reserve(connections_.linked());
  connections_.for_each([&](ConnectionId id, Connection& connection) {
    if (connection.state == State::in_use) {
      connection.state = State::retiring;
    } else if (connection.state == State::idle) {
      evict(id, Eviction::retired);
      idle.push_back(id);
    }
  });
  next_expiry_ = kForever;
  PEERCORE_ASSERT(connections_.linked() == 0);
  return idle;
}

}  // namespace peercore::pool
