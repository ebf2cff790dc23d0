#include "peercore/node/node.hpp"
#include "peercore/crypto/random.hpp"

#include <algorithm>
#include <cstring>
#include <iterator>
#include <utility>

#include "peercore/node/peer_id.hpp"

namespace peercore::node {
namespace {

// For how long the memory of a burst of messages is kept for the next one.
constexpr Seconds kBurst{1.0};

std::uint32_t seed_from(const crypto::HashKey& key) noexcept {
  std::uint32_t seed = 0;
  std::memcpy(&seed, &key, sizeof seed);
  return seed;
}

}  // namespace

Result<std::unique_ptr<Node>> Node::create(net::LoopDriver& loop, net::Dialer dialer, const crypto::KeyPair& identity,
                                           const Config& config, Observer& observer) {
  if (auto valid = config.validate(); !valid) {
    return valid.error();
  }
  auto shown = crypto::LinkIdentity::create(identity, link::kFeatures);
  if (!shown) {
    return shown.error();
  }
  const auto key = crypto::random_hash_key();
  const auto number = crypto::random_hash_key();
  if (!key || !number) {
    return key ? number.error() : key.error();
  }
  std::unique_ptr<Node> node(
      new Node(loop, std::move(dialer), std::move(shown).value(), key.value(), config, observer));
  // An answer to a node's earlier life must not be taken for one to a request of this life.
  constexpr unsigned kBits = 40;
  node->last_number_ = number.value().first >> (64 - kBits);
  return node;
}

Node::Node(net::LoopDriver& loop, net::Dialer dialer, crypto::LinkIdentity identity, const crypto::HashKey& key,
           const Config& config, Observer& observer)
    : observer_(observer),
      config_(config),
      identity_(std::move(identity)),
      verifier_(key),
      commons_(identity_, verifier_, config_.link, &observer),
      loop_(loop),
      dialer_(std::move(dialer)),
      id_(crypto::peer_id_of(identity_.public_key())),
      shared_{loop, commons_, *this, config_, counters_},
      handshakes_(config.max_handshakes, config.max_handshakes_per_source),
      random_(seed_from(key)) {}

Node::~Node() {
  loop_.cancel(trim_at_);
  listeners_.clear();
  attempts_.clear();
  connections_.clear();
  for (const auto& [number, request] : requests_) {
    loop_.cancel(request.deadline);
  }
  for (const auto& [id, peer] : peers_) {
    stop_timers(*peer);
  }
}

Result<Endpoint> Node::listen(const Endpoint& at) {
  const auto address = at.address();
  if (!address) {
    return address.error();
  }
  std::shared_ptr<net::TlsContext> tls;
  if (at.tls) {
    auto made = net::TlsContext::server({config_.tls_certificate, {}, {}, {}});
    if (!made) {
      return made.error();
    }
    tls = std::move(made).value();
  }
  auto opened = net::Listener::open_with_shortcut(
      loop_, address.value(),
      [this](std::unique_ptr<net::Stream> stream, const net::Address& from) { accept(std::move(stream), from); }, tls,
      config_.shared_memory);
  if (!opened) {
    return opened.error();
  }
  const Endpoint where = Endpoint::of(opened.value().front()->address(), at.tls);
  std::move(opened.value().begin(), opened.value().end(), std::back_inserter(listeners_));
  return where;
}

void Node::dial(const Endpoint& to, const std::string& peer_id, Linked linked) {
  if (leaving_) {
    if (linked) {
      linked(Error{Errc::link_lost, kStopped});
    }
    return;
  }
  const auto same = std::find_if(attempts_.begin(), attempts_.end(), [&](const auto& each) {
    return each.second.endpoint == to && each.second.peer_id == peer_id;
  });
  Attempt& attempt = same != attempts_.end() ? same->second : attempts_[++last_number_];
  if (linked) {
    attempt.linked.push_back(std::move(linked));
  }
  if (same != attempts_.end()) {
    return;
  }
  const std::uint64_t number = last_number_;
  attempt.endpoint = to;
  attempt.peer_id = peer_id;
  ++counters_.dialled;
  if (Peer* const peer = find(peer_id)) {
    peer->dial = number;
  }
  net::DialTarget target = to.target();
  target.shortcut = target.shortcut && config_.shared_memory;
  attempt.dial = dialer_.dial(
      std::move(target), loop_.now() + config_.connect_timeout,
      [this, number](Result<std::unique_ptr<net::Stream>> stream) { connected(number, std::move(stream)); });
}

Result<Peer*> Node::add_peer(const std::string& peer_id, const Endpoint& endpoint) {
  if (auto valid = check_peer_id(peer_id); !valid) {
    return valid.error();
  }
  auto known = remember(peer_id, true);
  if (!known) {
    return known;
  }
  Peer& peer = *known.value();
  const std::optional<Endpoint> before = std::exchange(peer.endpoint, endpoint);
  if (before != endpoint) {
    leave_attempt(peer);
  }
  if (peer.connection != nullptr && before && before != endpoint) {
    dial(endpoint, peer_id, nullptr);  // the link may lead to a dead machine, or to a process that is being replaced
  } else if (peer.connection == nullptr && peer.needs_link()) {
    need_link(peer);
  }
  return known;
}

Peer* Node::find(const std::string& peer_id) const noexcept {
  const auto found = peers_.find(peer_id);
  return found != peers_.end() ? found->second.get() : nullptr;
}

Result<link::Place> Node::send(Peer& peer, const link::Message& message, Ticket ticket) {
  const bool answers = message.kind == link::MessageKind::reply || message.kind == link::MessageKind::failure;
  const bool refused = leaving_ && (!answers || peer.connection == nullptr);
  // One result for every way out, so that it is made where the caller reads it.
  Result<link::Place> place = refused ? Result<link::Place>(Error{Errc::link_lost, kStopped})
                                      : peer.session->send(message, {ticket != 0, std::nullopt});
  if (commons_.blocks().overflows()) [[unlikely]] {
    commons_.blocks().hoard();
    trim_at_ = loop_.schedule(loop_.now() + kBurst, trim_);
  }
  if (answers) {
    answered(peer, place);
  }
  if (place && leaving_) {
    peer.connection->leave(link::Reason::leaving);  // it still goes over this link
  }
  if (place && ticket != 0) {
    peer.deliveries.add(place.value(), ticket);
  }
  if (place) {
    const bool awaited = message.urgent || message.kind != link::MessageKind::one_way;
    need_link(peer, awaited ? Connection::Flush::now : Connection::Flush::soon);
  }
  return place;
}

Result<std::uint64_t> Node::request(Peer& peer, link::Message message, Seconds within, Ticket ticket) {
  if (!(within > Seconds{0})) {
    return Error{Errc::invalid_argument, "a request needs a time above zero to be answered in"};
  }
  if (leaving_) {
    return Error{Errc::link_lost, kStopped};
  }
  const std::uint64_t number = ++last_number_;
  message.kind = link::MessageKind::request;
  message.request_id = number;
  const auto place = peer.session->send(message);
  if (!place) {
    return place.error();
  }
  requests_[number] = {&peer, ticket, place.value(), loop_.schedule(loop_.now() + within, deadline_, number)};
  ++peer.requests;
  if (hold_ != Hold::nobody) {
    update_hold(peer);
  }
  need_link(peer);
  return number;
}

Ticket Node::forget(std::uint64_t request) {
  const auto found = requests_.find(request);
  if (found == requests_.end()) {
    return 0;
  }
  const Request gone = found->second;
  requests_.erase(found);
  --gone.peer->requests;
  gone.peer->session->withdraw(gone.place);
  if (hold_ != Hold::nobody) {
    update_hold(*gone.peer);
  }
  loop_.cancel(gone.deadline);
  return gone.ticket;
}

// A connection may close meanwhile, and what that tells the owner may lead to more being sent.
void Node::flush(bool acted) {
  std::vector<std::uint64_t> left;
  while (!unflushed_.empty()) {
    for (const std::uint64_t number : std::exchange(unflushed_, {})) {
      const auto found = connections_.find(number);
      if (found == connections_.end()) {
        continue;
      }
      Connection& connection = *found->second;
      if (connection.flush_due == Connection::Flush::after_handlers && !acted) {
        left.push_back(number);
        continue;
      }
      const Connection::Flush due = std::exchange(connection.flush_due, Connection::Flush::none);
      if (due > Connection::Flush::soon || !connection.put_off()) {
        connection.flush();
      }
    }
  }
  unflushed_ = std::move(left);
}

void Node::leave() {
  const Error stopped{Errc::link_lost, kStopped};
  stop_trying(stopped);
  for (const auto& [number, connection] : connections_) {
    connection->leave(link::Reason::leaving);
    flush_later(*connection, Connection::Flush::soon);
  }
  for (const auto& [id, peer] : peers_) {
    if (peer->connections == 0) {
      give_up(*peer, stopped);
    }
  }
  flush();
}

void Node::cut(const Error& error) {
  stop_trying(error);
  while (!connections_.empty()) {
    on_closed(*connections_.begin()->second);
  }
  for (const auto& [id, peer] : peers_) {
    give_up(*peer, error);
  }
}

}  // namespace peercore::node
