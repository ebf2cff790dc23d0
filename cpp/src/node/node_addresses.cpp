// The part of Node that keeps each peer on its best address. `AddressBook` decides; this probes, watches and dials.
//
// A link moves by a dial beside it: the new link takes over the session, so nothing is lost or repeated.
#include <algorithm>
#include <utility>

#include "peercore/base/backoff.hpp"
#include "peercore/node/node.hpp"
#include "peercore/node/peer_id.hpp"

namespace peercore::node {
namespace {

constexpr Seconds kMaxSearchDelay{2.0};
// For a link that has an alternative: how often it is checked, and pinged if it is busy and nothing arrives.
constexpr Seconds kCheckInterval{1.0};
// An idle link is pinged only after this, since a node may have many.
constexpr Seconds kIdlePingAfter{15.0};
// A link that brings this much between two checks is busy. Pings and a protocol's heartbeats stay below it.
constexpr std::uint64_t kBusyBytes = 256;
// After this and a few round trips without a response to that ping, the other addresses are probed.
constexpr Seconds kSilence{1.5};

}  // namespace

Result<Peer*> Node::add_peer(const std::string& peer_id, std::span<const Endpoint> endpoints) {
  PEERCORE_RETURN_IF_ERROR(check_peer_id(peer_id));
  auto known = find_or_add(peer_id, true);
  if (!known) {
    return known;
  }
  Peer& peer = *known.value();
  const bool had_added = peer.addresses.has_added();
  const bool changed = peer.addresses.set(AddressBook::Origin::added, {endpoints.begin(), endpoints.end()});
  const bool kept = had_added && peer.endpoint && peer.addresses.contains(*peer.endpoint);
  peer.sought = false;
  if (changed && !kept) {
    abandon_attempt(peer);
    peer.endpoint = peer.addresses.next();
  }
  if (peer.connection != nullptr && had_added && !kept && peer.endpoint) {
    dial(*peer.endpoint, peer_id, nullptr);  // the old link may lead to a dead or outgoing process
  } else if (peer.connection != nullptr) {
    check_soon(peer, Seconds{0});
  } else if (peer.needs_link()) {
    need_link(peer);
  }
  return known;
}

Result<Peer*> Node::seek(const std::string& peer_id) {
  PEERCORE_RETURN_IF_ERROR(check_peer_id(peer_id));
  auto known = find_or_add(peer_id, true);
  if (known) {
    known.value()->sought = known.value()->addresses.size() == 0;
  }
  return known;
}

void Node::learn(Peer& peer, AddressBook::Origin origin, const std::vector<Endpoint>& endpoints) {
  if (!peer.addresses.set(origin, endpoints)) {
    return;
  }
  peer.sought = false;
  if (!peer.endpoint || !peer.addresses.contains(*peer.endpoint)) {
    peer.endpoint = peer.addresses.next();
  }
  if (peer.connection != nullptr) {
    check_soon(peer, Seconds{0});
  } else if (peer.needs_link()) {
    scheduler_.cancel(peer.redial_at);
    need_link(peer);
  }
}

void Node::dial_over(std::unique_ptr<net::ByteStream> stream, const std::string& scheme, const std::string& peer_id,
                     Linked linked) {
  if (leaving_) {
    linked(Error{Errc::link_lost, kStopped});
    return;
  }
  const std::uint64_t number = ++last_number_;
  ++counters_.dialled;
  Attempt& attempt = attempts_[number];
  attempt.route.scheme = scheme;
  attempt.peer_id = peer_id;
  attempt.linked.push_back(std::move(linked));
  if (Peer* const peer = find(peer_id); peer != nullptr && peer->dial == 0) {
    peer->dial = number;
  }
  connected(number, std::move(stream));
}

void Node::dial_next(Peer& peer) {
  if (const std::optional<Endpoint> next = peer.addresses.next()) {
    peer.endpoint = next;
    dial(*next, peer.id, nullptr);
  }
}

void Node::check_soon(Peer& peer, Seconds delay) {
  if (!leaving_ && !scheduler_.is_scheduled(peer.check_at)) {
    peer.check_at = scheduler_.schedule(scheduler_.now() + delay, check_, tag_of(peer));
  }
}

// Runs only while the peer is being dialled or has an alternative, so an ordinary link costs no timer.
void Node::on_check(std::uint64_t tag) {
  Peer& peer = peer_of(tag);
  const bool linked = peer.connection != nullptr;
  if (linked ? !peer.addresses.has_alternative(peer.route) : peer.dial == 0 && !peer.needs_link()) {
    return;
  }
  check_soon(peer, linked ? kCheckInterval : backoff_delay(peer.searches++, kHeadStart, kMaxSearchDelay));
  const Seconds now = scheduler_.now();
  if (linked && !is_silent(peer)) {
    ping_if_due(peer);
    for (const Endpoint& endpoint : peer.addresses.take_due_probes(peer.route, now)) {
      probe(peer, endpoint);
    }
    return;
  }
  const auto attempt = attempts_.find(peer.dial);
  if (attempt != attempts_.end() || linked || (peer.connections > 0 && peer.addresses.size() > 1)) {
    for (const Endpoint& endpoint : peer.addresses.all()) {
      if (attempt == attempts_.end() || attempt->second.route.endpoint != endpoint) {
        probe(peer, endpoint);
      }
    }
  }
  if (peer.needs_link()) {
    observer_.on_unreachable(peer);
  }
}

// What only the peer sends counts as well, because the peer may know no other address to this node.
void Node::ping_if_due(Peer& peer) {
  const Seconds now = scheduler_.now();
  const std::uint64_t received = peer.session->traffic().received;
  if (received - std::exchange(peer.received_at_check, received) >= kBusyBytes) {
    peer.busy_until = now + 3 * kCheckInterval;
  }
  const bool is_busy = peer.needs_link() || peer.expected > 0 || now < peer.busy_until;
  link::Link* const link = peer.session->link();
  if (link != nullptr && peer.pinged_at <= link->received_at() &&
      now >= link->received_at() + (is_busy ? kCheckInterval : kIdlePingAfter)) {
    peer.pinged_at = now;
    link->ping(now);
    flush_later(*peer.connection, Connection::Flush::now);
  }
}

// A silent link is not closed: the peer may only be busy. It is replaced if the peer responds elsewhere meanwhile.
bool Node::is_silent(const Peer& peer) const {
  const link::Link& link = peer.connection->link();
  return peer.pinged_at > link.received_at() &&
         scheduler_.now() >= peer.pinged_at + kSilence + 4 * link.round_trip().value_or(Seconds{0});
}

void Node::probe(Peer& peer, const Endpoint& endpoint) {
  if (std::any_of(peer.probes.begin(), peer.probes.end(), [&](const auto& it) { return it->endpoint() == endpoint; })) {
    return;
  }
  peer.probes.push_back(std::make_unique<Probe>(
      scheduler_, *transport_, identity_, verifier_, endpoint, peer.id, AddressBook::kProbeTimeout,
      [this, &peer, endpoint](std::optional<Seconds> round_trip) { on_probed(peer, endpoint, round_trip); }));
}

void Node::on_probed(Peer& peer, const Endpoint& endpoint, std::optional<Seconds> round_trip) {
  std::erase_if(peer.probes, [&](const auto& each) { return each->endpoint() == endpoint; });
  if (!round_trip) {
    peer.addresses.on_failed(endpoint, scheduler_.now());
    return;
  }
  peer.addresses.on_probed(endpoint, *round_trip);
  const bool silent = peer.connection != nullptr && is_silent(peer);
  if (silent && peer.route.endpoint) {
    peer.addresses.on_failed(*peer.route.endpoint, scheduler_.now());
  }
  if (silent || (peer.connection == nullptr && (peer.dial != 0 || peer.needs_link()))) {
    move_to(peer, endpoint);
  } else if (const auto better = peer.addresses.better_than(peer.route);
             better && peer.connection != nullptr && peer.dial == 0) {
    move_to(peer, *better);
  }
}

// The pending dial has been overtaken by a probe that began later. Dropping the other probes keeps a slower one from
// overtaking this one in turn.
void Node::move_to(Peer& peer, const Endpoint& endpoint) {
  const std::uint64_t overtaken = peer.dial;
  const auto attempt = attempts_.find(overtaken);
  if (!peer.addresses.contains(endpoint) ||
      (attempt != attempts_.end() && attempt->second.route.endpoint == endpoint)) {
    return;
  }
  peer.probes.clear();
  abandon_attempt(peer);
  dial(endpoint, peer.id, nullptr);
  if (const auto connection = connections_.find(overtaken); connection != connections_.end()) {
    on_closed(*connection->second);
  } else {
    finish(overtaken, Error{Errc::connect_timeout, "another address of the peer responded first"});
  }
}

}  // namespace peercore::node
