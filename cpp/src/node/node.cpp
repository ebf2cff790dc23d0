#include "peercore/node/node.hpp"

#include <algorithm>
#include <array>
#include <cerrno>
#include <utility>

#include "peercore/base/assert.hpp"
#include "peercore/base/backoff.hpp"
#include "peercore/crypto/random.hpp"

namespace peercore::node {
namespace {

// How long the memory of a burst of messages is retained.
constexpr Seconds kBurst{1.0};

Error not_allowed(const std::string& peer_id) {
  return {Errc::link_handshake, "the peer " + peer_id + " is not allowed on this node (see `allow`)"};
}

std::string with_last_error(std::string_view text, const Peer& peer) {
  return std::string(text) + (peer.last_error ? ": " + peer.last_error->message() : "");
}

// A node does not tell a stranger why it is turned away.
std::string_view likely_cause(Connection& connection, bool has_network_key) {
  if (connection.link().reason() == link::Reason::refused) {
    return "; its `allow` may exclude this node, or it has too many links";
  }
  if (connection.peer() != nullptr || connection.error().code != Errc::link_handshake) {
    return "";
  }
  if (has_network_key) {
    return "; the other node may have another network_key, or none";
  }
  const bool was_silent =
      connection.origin().dialled && connection.origin().relay.empty() && !connection.link().error();
  return was_silent ? "; the other node may require a network_key" : "";
}

// A broker or a relay that refuses the connection says nothing about the peer.
DialFailure failure_of(const Route& route, const Error& error) {
  const bool nothing_listens = error.os_error == ECONNREFUSED || error.os_error == ENOENT;
  const bool is_direct = rank_of(route.scheme) <= rank_of("ws");
  return is_direct && nothing_listens ? DialFailure::gone : DialFailure::other;
}

DialFailure failure_of(const Connection& connection) {
  if (connection.link().reason() == link::Reason::refused && !connection.is_refused()) {
    return DialFailure::refused;
  }
  const bool is_gone = connection.peer_is_gone() || connection.error().code == Errc::link_wrong_peer;
  return is_gone ? DialFailure::gone : DialFailure::other;
}

}  // namespace

Result<std::unique_ptr<Node>> Node::create(net::Scheduler& scheduler, std::unique_ptr<Transport> transport,
                                           const crypto::KeyPair& identity, const Config& config, Observer& observer) {
  PEERCORE_RETURN_IF_ERROR(config.validate());
  auto shown = crypto::LinkIdentity::create(identity, link::kFeatures);
  if (!shown) {
    return shown.error();
  }
  shown.value().set_network_key(config.network_key);
  const auto key = crypto::random_hash_key();
  const auto number = crypto::random_hash_key();
  if (!key || !number) {
    return key ? number.error() : key.error();
  }
  const std::uint64_t seed = config.seed.value_or(number.value().first);
  return std::unique_ptr<Node>(
      new Node(scheduler, std::move(transport), std::move(shown).value(), key.value(), seed, config, observer));
}

Node::Node(net::Scheduler& scheduler, std::unique_ptr<Transport> transport, crypto::LinkIdentity identity,
           const crypto::HashKey& key, std::uint64_t seed, const Config& config, Observer& observer)
    : observer_(observer),
      config_(config),
      identity_(std::move(identity)),
      verifier_(key),
      context_(identity_, verifier_, config_.link, &observer),
      scheduler_(scheduler),
      transport_(std::move(transport)),
      id_(crypto::peer_id_of(identity_.public_key())),
      shared_{scheduler, context_, *this, config_, counters_},
      handshakes_(config.max_handshakes, config.max_handshakes_per_source),
      knocks_(scheduler, *transport_, identity_, verifier_, config_),
      random_(static_cast<std::uint32_t>(seed)),
      // 40 random bits, so that a response to a previous process never matches a request of this one.
      last_number_(seed >> 24U) {}

Node::~Node() {
  scheduler_.cancel(trim_at_);
  listeners_.clear();
  attempts_.clear();
  connections_.clear();
  for (const auto& [number, request] : requests_) {
    scheduler_.cancel(request.deadline);
  }
  for (const auto& [id, peer] : peers_) {
    stop_timers(*peer);
  }
}

Result<Endpoint> Node::listen(const Endpoint& at) {
  auto listening = transport_->listen(at, [this, scheme = at.scheme()](auto stream, const std::string& source) {
    accept(std::move(stream), scheme, source);
  });
  if (!listening) {
    return listening.error();
  }
  listeners_.push_back(std::move(listening.value().handle));
  return listening.value().endpoint;
}

void Node::dial(const Endpoint& to, const std::string& peer_id, Linked linked) {
  if (leaving_ || (!peer_id.empty() && !observer_.allows(peer_id))) {
    const Error refusal = leaving_ ? Error{Errc::link_lost, kStopped} : not_allowed(peer_id);
    if (Peer* const peer = find(peer_id); peer != nullptr && peer->connections == 0 && !leaving_) {
      peer->last_error = refusal;
      scheduler_.cancel(peer->give_up_at);
      peer->give_up_at = scheduler_.schedule(scheduler_.now(), give_up_, tag_of(*peer));
    }
    if (linked) {
      linked(refusal);
    }
    return;
  }
  const auto same = std::find_if(attempts_.begin(), attempts_.end(), [&](const auto& each) {
    return each.second.route.endpoint == to && each.second.peer_id == peer_id;
  });
  const bool is_new = same == attempts_.end();
  const std::uint64_t number = is_new ? ++last_number_ : same->first;
  Attempt& attempt = attempts_[number];
  if (linked) {
    attempt.linked.push_back(std::move(linked));
  }
  // An earlier attempt becomes the peer's dial again, so that the other addresses are probed while it hangs.
  if (Peer* const peer = find(peer_id); peer != nullptr && (is_new || peer->dial == 0)) {
    peer->dial = number;
    check_soon(*peer, kHeadStart);
  }
  if (!is_new) {
    return;
  }
  attempt.route = {to.scheme(), to};
  attempt.peer_id = peer_id;
  ++counters_.dialled;
  attempt.dial = transport_->dial(to, peer_id, scheduler_.now() + config_.connect_timeout,
                                  [this, number](auto stream) { connected(number, std::move(stream)); });
}

void Node::remove_peer(Peer& peer) {
  peer.endpoint.reset();
  peer.addresses = {};
  peer.probes.clear();
  peer.wanted = peer.sought = false;
  if (peer.connections == 0) {
    const Error removed{Errc::link_lost, "the peer was removed"};
    finish(peer.dial, removed);
    give_up(peer, removed);
  }
}

void Node::revoke(Peer& peer) {
  const Error error{Errc::link_lost, not_allowed(peer.id).detail};
  disconnect(peer, link::Reason::refused, error);
  std::vector<std::uint64_t> dials;
  for (const auto& [number, attempt] : attempts_) {
    if (attempt.peer_id == peer.id) {
      dials.push_back(number);
    }
  }
  for (const std::uint64_t number : dials) {
    finish(number, error);  // `on_peer` refuses a handshake that has begun
  }
  // If the peer is allowed again it sees a restart, and so stops waiting for responses to what the owner has dropped.
  if (const auto id = link::draw_session_id()) {
    peer.session->renew(id.value());
  }
  give_up(peer, error);
  remove_peer(peer);
}

bool Node::release(Peer& peer) {
  if (peer.session->unsent_bytes() + peer.requests + peer.unanswered + peer.expected + peer.linked.size() > 0) {
    return false;
  }
  peer.wanted = false;
  if (Connection* const connection = peer.connection) {
    connection->leave(link::Reason::released);
    on_leaving(*connection, link::Reason::released);
  }
  return true;
}

void Node::set_relaying(bool on) {
  if (!on) {
    relay_.reset();
  } else if (relay_ == nullptr) {
    Relay::Config config;
    config.allows = [this](const std::string& peer_id) { return observer_.allows(peer_id); };
    relay_ = std::make_unique<Relay>(scheduler_, nullptr, config);
  }
}

Peer* Node::find(const std::string& peer_id) const noexcept {
  const auto found = peers_.find(peer_id);
  return found != peers_.end() ? found->second.get() : nullptr;
}

Result<link::Place> Node::send(Peer& peer, const link::Message& message, Ticket ticket) {
  const bool is_response = message.kind == link::MessageKind::reply || message.kind == link::MessageKind::failure;
  const bool refused = leaving_ && (!is_response || peer.connection == nullptr);
  // A single return value, for copy elision.
  Result<link::Place> place = refused ? Result<link::Place>(Error{Errc::link_lost, kStopped})
                                      : peer.session->send(message, {ticket != 0, std::nullopt});
  if (context_.blocks().overflows()) [[unlikely]] {
    context_.blocks().retain_free_blocks();
    trim_at_ = scheduler_.schedule(scheduler_.now() + kBurst, trim_);
  }
  if (is_response) {
    on_response_sent(peer, place);
  }
  if (place && leaving_) {
    peer.connection->leave(link::Reason::leaving);  // it still goes over this link
  }
  if (place && ticket != 0) {
    peer.deliveries.add(place.value(), ticket);
  }
  if (place) {
    const bool awaited = message.priority == link::Priority::critical || message.kind != link::MessageKind::one_way;
    need_link(peer, awaited ? Connection::Flush::now : Connection::Flush::soon);
  }
  return place;
}

Result<std::uint64_t> Node::request(Peer& peer, link::Message message, Seconds within, Ticket ticket) {
  if (!(within > Seconds{0})) {
    return Error{Errc::invalid_argument, "the request timeout must be above 0 seconds"};
  }
  if (leaving_) {
    return Error{Errc::link_lost, kStopped};
  }
  const std::uint64_t number = ++last_number_ | (message.compress ? 0 : link::kUncompressedResponse);
  message.kind = link::MessageKind::request;
  message.request_id = number;
  const auto place = peer.session->send(message);
  if (!place) {
    return place.error();
  }
  requests_[number] = {&peer, ticket, place.value(), scheduler_.schedule(scheduler_.now() + within, deadline_, number)};
  ++peer.requests;
  if (hold_ != Hold::none) {
    update_hold(peer);
  }
  need_link(peer);
  return number;
}

void Node::set_limit(const std::string& peer_id, double rate) {
  shaping().set_limit(peer_id, rate);
  if (Peer* const peer = find(peer_id)) {
    shaping().apply_limit(*peer);
    update_hold_and_flush(*peer);
  }
}

void Node::on_expired(Peer& peer, Ticket ticket) {
  observer_.on_failed(ticket, {Errc::request_timeout, "the message was still queued at its deadline"});
  clear_full(peer);
  observer_.on_room(peer);
}

Ticket Node::forget(std::uint64_t request) {
  const auto found = requests_.find(request);
  if (found == requests_.end()) {
    return 0;
  }
  const Request gone = found->second;
  requests_.erase(found);
  PEERCORE_ASSERT(gone.peer->requests > 0);
  --gone.peer->requests;
  gone.peer->session->withdraw(gone.place);
  if (hold_ != Hold::none) {
    update_hold(*gone.peer);
  }
  scheduler_.cancel(gone.deadline);
  return gone.ticket;
}

// A connection may close meanwhile, and its callbacks may send more.
void Node::flush(bool acted) {
  std::vector<std::uint64_t> left;
  while (!unflushed_.empty()) {
    for (const std::uint64_t number : std::exchange(unflushed_, {})) {
      const auto found = connections_.find(number);
      if (found == connections_.end()) {
        continue;
      }
      Connection& connection = *found->second;
      if (connection.awaits_handlers() && !acted) {
        left.push_back(number);
        continue;
      }
      const Connection::Flush due = connection.take_flush_request();
      if (due > Connection::Flush::soon || !connection.defer_flush()) {
        connection.flush();
      }
    }
  }
  unflushed_ = std::move(left);
}

void Node::leave() {
  const Error stopped{Errc::link_lost, kStopped};
  stop_connecting(stopped);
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
  stop_connecting(error);
  knocks_.end_all(error);
  relay_.reset();
  while (!connections_.empty()) {
    on_closed(*connections_.begin()->second);
  }
  for (const auto& [id, peer] : peers_) {
    give_up(*peer, error);
  }
}

// ---- Connection events

void Node::accept(std::unique_ptr<net::ByteStream> stream, const std::string& scheme, const std::string& source) {
  if (leaving_) {
    return;
  }
  ++counters_.accepted;
  const std::uint64_t number = ++last_number_;
  const auto too_many = handshakes_.begin(number, source);
  if (too_many) {
    ++counters_.handshakes_cut;
    on_closed(*connections_.at(*too_many));
  }
  const bool may_be_no_link = knocks_.has_handler() || relay_ != nullptr;
  Connection& connection = begin(number, std::move(stream), {crypto::LinkHandshake::Role::responder, {}},
                                 {scheme, std::nullopt}, {.source = source, .shows_first_byte = may_be_no_link});
  connection.flush();
}

bool Node::on_first_byte(Connection& connection, char byte) {
  const std::string& scheme = routes_.at(connection.number()).scheme;
  if (connection.origin().dialled) {
    if (byte == Relay::kGoneByte) {
      connection.record_peer_gone();
    }
    return false;
  }
  const bool is_web = scheme == "ws" || scheme == "wss";
  if (byte == Knocks::kFirstByte && knocks_.has_handler()) {
    knocks_.accept(connection.take_stream(), connection.origin().source);
  } else if (byte == Relay::kFirstByte && relay_ != nullptr && (scheme == "tcp" || scheme == "unix" || is_web)) {
    relay_->accept(connection.take_stream(), connection.origin().source, {&byte, 1}, is_web);
  } else {
    return false;
  }
  on_closed(connection);
  return true;
}

void Node::stop_connecting(const Error& error) {
  leaving_ = true;
  listeners_.clear();
  for (const auto& [id, peer] : peers_) {
    scheduler_.cancel(peer->check_at);
    peer->probes.clear();
  }
  while (!attempts_.empty()) {
    finish(attempts_.begin()->first, error);
  }
}

void Node::connected(std::uint64_t number, Result<std::unique_ptr<net::ByteStream>> stream) {
  const Attempt& attempt = attempts_.at(number);
  if (!stream) {
    finish(number, stream.error(), failure_of(attempt.route, stream.error()));
    return;
  }
  const std::optional<Endpoint>& to = attempt.route.endpoint;
  const std::string relay = to && to->relay ? to->text() : "";
  Connection& connection =
      begin(number, std::move(stream).value(), {crypto::LinkHandshake::Role::initiator, attempt.peer_id}, attempt.route,
            {.dialled = true, .relay = relay, .shows_first_byte = !relay.empty()});
  connection.flush();
}

Connection& Node::begin(std::uint64_t number, std::unique_ptr<net::ByteStream> stream, link::Link::Options options,
                        Route route, Connection::Origin origin) {
  PEERCORE_ASSERT(!connections_.contains(number));
  routes_[number] = std::move(route);
  std::unique_ptr<Connection>& connection = connections_[number];
  connection = std::make_unique<Connection>(shared_, number, std::move(stream), std::move(options), std::move(origin));
  return *connection;
}

// Ends a dial attempt. Its waiters are called last.
void Node::finish(std::uint64_t attempt, Result<Peer*> result, DialFailure cause) {
  const auto found = attempts_.find(attempt);
  if (found == attempts_.end()) {
    return;
  }
  const Attempt ended = std::move(found->second);
  attempts_.erase(found);
  Peer* const peer = result ? result.value() : find(ended.peer_id);
  if (peer != nullptr && peer->dial == attempt) {
    peer->dial = 0;
  }
  if (!result) {
    ++counters_.dials_failed;
    if (peer != nullptr) {
      on_dial_failed(*peer, ended.route, result.error());
    }
    if (ended.route.endpoint && !ended.peer_id.empty() && !leaving_) {
      observer_.on_dial_failed(ended.peer_id, *ended.route.endpoint, cause);
    }
  }
  for (const Linked& linked : ended.linked) {
    linked(result);
  }
}

void Node::on_dial_failed(Peer& peer, const Route& route, const Error& error) {
  peer.last_error = error;
  if (route.endpoint) {
    peer.addresses.on_failed(*route.endpoint, scheduler_.now());
  }
  if (peer.connection != nullptr || leaving_) {
    return;
  }
  redial(peer);
  if (peer.searches == 0 && !peer.addresses.has_untried()) {
    scheduler_.cancel(peer.check_at);
    check_soon(peer, Seconds{0});
  }
  // Those who `await_link` while there are several addresses, or a search, have now seen each fail.
  const bool has_choice = peer.addresses.size() > 1 || !peer.addresses.has_added();
  if (has_choice && !peer.addresses.has_untried() && peer.dial == 0 && peer.connections == 0) {
    for (const Linked& linked : std::exchange(peer.linked, {})) {
      linked(error);
    }
  }
}

// Moves the waiters of a pending dial, which may take long to fail, to the next link.
void Node::abandon_attempt(Peer& peer) {
  if (const auto attempt = attempts_.find(std::exchange(peer.dial, 0)); attempt != attempts_.end()) {
    for (Linked& linked : std::exchange(attempt->second.linked, {})) {
      peer.linked.push_back(std::move(linked));
    }
    attempt->second.outdated = true;
  }
  scheduler_.cancel(peer.redial_at);
  peer.redials = 0;
  peer.last_error.reset();
}

link::Session* Node::on_peer(Connection& connection, const crypto::LinkPeer& remote) {
  PEERCORE_ASSERT(connection.peer() == nullptr);
  const auto others = links_from_.find(connection.origin().source);
  if (!observer_.allows(remote.peer_id)) {
    connection.refuse(not_allowed(remote.peer_id).message());
  } else if (others != links_from_.end() && others->second >= config_.max_links_per_source) {
    connection.refuse("too many links from that address (max_links_per_source is " +
                      std::to_string(config_.max_links_per_source) + ")");
  } else if (const auto peer = find_or_add(remote.peer_id, connection.origin().dialled); !peer) {
    connection.refuse(peer.error().message());
  } else if (peer.value()->connections >= config_.max_connections_per_peer) {
    connection.refuse("too many links with the peer (max_connections_per_peer is " +
                      std::to_string(config_.max_connections_per_peer) + ")");
  } else {
    connection.admit(*peer.value());
    ++connection.peer()->connections;
    if (connection.peer()->connection == nullptr && connection.peer()->needs_link()) {
      start_give_up_timer(*connection.peer());  // `on_closed` does not while handshakes overlap
    }
    if (!connection.origin().source.empty()) {
      ++links_from_[connection.origin().source];
    }
    return connection.peer()->session.get();
  }
  ++counters_.refused;
  return nullptr;
}

void Node::on_open(Connection& connection, bool restarted) {
  Peer& peer = *connection.peer();
  PEERCORE_ASSERT(peer.connections > 0 && peer.session->link() == &connection.link());
  ++counters_.opened;
  handshakes_.end(connection.number());
  peer.connection = &connection;
  peer.route = routes_.at(connection.number());
  peer.sought = false;
  peer.searches = 0;
  clear_full(peer);  // a held peer gets no credit on a new link, so two full nodes would deadlock
  peer.redials = 0;
  peer.last_error.reset();
  scheduler_.cancel(peer.redial_at);
  scheduler_.cancel(peer.give_up_at);
  peer.last_chance = 0;
  if (restarted) {
    observer_.on_link(peer, false);
    peer.unanswered = 0;
    fail_requests(peer, {Errc::link_lost, "the peer restarted before it responded"}, true);
  }
  observer_.on_link(peer, true);
  if (const auto found = attempts_.find(connection.number()); found != attempts_.end()) {
    const std::optional<Endpoint>& used = peer.route.endpoint;
    const bool moved = used && found->second.outdated && peer.endpoint && !peer.addresses.contains(*used);
    if (used && !moved) {
      peer.endpoint = used;
      peer.addresses.on_linked(*used, scheduler_.now());
    }
    peer.wanted = true;
    finish(connection.number(), &peer);
    if (moved) {
      dial_next(peer);
    }
  }
  scheduler_.cancel(peer.check_at);
  if (peer.addresses.has_alternative(peer.route)) {
    check_soon(peer, Seconds{0});
  }
  for (const Linked& linked : std::exchange(peer.linked, {})) {
    linked(&peer);
  }
}

void Node::on_message(Connection& connection, const link::Message& message) {
  connection.ping_once();
  if (config_.max_message_rate > 0) {
    count_message(*connection.peer());
  }
  if (message.kind == link::MessageKind::one_way || message.kind == link::MessageKind::request) {
    if (config_.defers_acks) {
      flush_later(connection, Connection::Flush::after_handlers);
    }
    connection.peer()->unanswered += message.kind == link::MessageKind::request ? 1U : 0U;
    observer_.on_message(*connection.peer(), message);
    return;
  }
  // Only the peer that got the request may respond.
  const auto found = requests_.find(message.request_id);
  if (found != requests_.end() && found->second.peer == connection.peer()) {
    observer_.on_answer(*connection.peer(), forget(message.request_id), message);
  }
}

void Node::on_acknowledged(Connection& connection, link::Place up_to) {
  connection.ping_once();
  Peer& peer = *connection.peer();
  clear_full(peer);
  peer.deliveries.acknowledge(up_to, [this](Ticket ticket) {
    shaping().forget_deadline(ticket);
    observer_.on_delivered(ticket);
  });
  observer_.on_room(peer);
}

void Node::on_leaving(Connection& connection, link::Reason reason) {
  Peer* const peer = connection.peer();
  if (peer != nullptr && peer->connection == &connection) {
    peer->connection = nullptr;
    if (reason == link::Reason::released) {
      peer->leaving = &connection;
      peer->wanted = false;
      peer->seen_at = scheduler_.now();
      scheduler_.cancel(peer->check_at);
    } else if (reason != link::Reason::replaced) {
      peer->leaving = &connection;
      // A peer that leaves a busy link is probably restarting, so redial it; not so for an idle link.
      on_disconnected(*peer, scheduler_.now() < connection.link().used_at() + config_.max_idle / 2);
    }
  }
  flush_later(connection, Connection::Flush::soon);
}

void Node::flush_later(Connection& connection, Connection::Flush when) {
  if (connection.request_flush(when)) {
    unflushed_.push_back(connection.number());
  }
}

void Node::uncount_source(const Connection& connection) {
  if (const auto others = links_from_.find(connection.origin().source);
      connection.peer() != nullptr && others != links_from_.end() && --others->second == 0) {
    links_from_.erase(others);
  }
}

void Node::on_closed(Connection& connection) {
  const std::uint64_t number = connection.number();
  const link::Reason reason = connection.link().reason();
  Error error = connection.error();
  const DialFailure cause = failure_of(connection);
  Peer* const peer = connection.peer();
  if (!connection.is_refused()) {
    error.detail += likely_cause(connection, config_.network_key.has_value());
  }
  const std::string peer_id = peer != nullptr ? peer->id : std::string();
  const bool was_current = peer != nullptr && peer->connection == &connection;
  if (peer != nullptr && peer->leaving == &connection) {
    peer->leaving = nullptr;
  }
  uncount_source(connection);
  handshakes_.end(number);
  routes_.erase(number);
  connections_.erase(number);  // first, because its link refers to the peer's session
  const bool graceful = link::drains(reason) || reason == link::Reason::replaced;
  counters_.left += link::drains(reason) ? 1U : 0U;
  counters_.lost += was_current && !graceful ? 1U : 0U;
  if (was_current && !graceful && peer->route.endpoint) {
    peer->addresses.on_failed(*peer->route.endpoint, scheduler_.now());
  }
  if (peer != nullptr) {
    PEERCORE_ASSERT(peer->connections > 0);
    --peer->connections;
    peer->connection = was_current ? nullptr : peer->connection;
    if (peer->connections == 0) {
      observer_.on_link(*peer, false);
    }
    const bool alone = peer->connections == 0 && (leaving_ || !scheduler_.is_scheduled(peer->give_up_at));
    const bool is_done_with = reason == link::Reason::released && !peer->needs_link();
    if (was_current || (alone && !is_done_with)) {
      on_disconnected(*peer, !graceful);
    }
    if (was_current && reason == link::Reason::replaced) {
      on_displaced(*peer);
    }
  }
  if (peer != nullptr && peer->connections == 0 && reason == link::Reason::protocol_error &&
      attempts_.contains(number)) {
    give_up(*peer, error);  // the session cannot be resumed, and a redial would take the link of a node with this key
  }
  const auto attempt = attempts_.find(number);
  const bool other_link = peer != nullptr && (reason == link::Reason::replaced ||
                                              (reason == link::Reason::refused && peer->connections > 0));
  if (attempt != attempts_.end() && other_link) {
    // After simultaneous dials, the nodes chose another link.
    if (peer->connection == nullptr) {
      for (Linked& linked : std::exchange(attempt->second.linked, {})) {
        peer->linked.push_back(std::move(linked));
      }
    }
    finish(number, peer);
  } else {
    finish(number, error, cause);
  }
  // If every competing link has ended, dial again.
  if (Peer* const left = find(peer_id); left != nullptr && left->connections == 0 && !leaving_) {
    redial(*left);
  }
}

// ---- Peers: backpressure, redialling, giving up

Result<Peer*> Node::find_or_add(const std::string& peer_id, bool trusted) {
  if (Peer* const known = find(peer_id)) {
    return known;
  }
  if (peers_.size() >= config_.max_peers && !evict_peer() && !trusted) {
    return Error{Errc::table_full, "too many peers (max_peers is " + std::to_string(config_.max_peers) + ")"};
  }
  const auto id = link::draw_session_id();
  if (!id) {
    return id.error();
  }
  auto peer = std::make_unique<Peer>(peer_id);
  peer->session = std::make_unique<link::Session>(context_, id.value());
  update_hold(*peer);
  peer->seen_at = peer->counted_at = scheduler_.now();
  peer->allowance = config_.max_message_rate;
  return (peers_[peer_id] = std::move(peer)).get();
}

// Evicts the idle peer that has been absent longest. Peers with an added address are kept.
bool Node::evict_peer() {
  auto oldest = peers_.end();
  for (auto each = peers_.begin(); each != peers_.end(); ++each) {
    const Peer& peer = *each->second;
    const bool idle = peer.connections == 0 && !peer.addresses.has_added() && peer.dial == 0 && !peer.needs_link() &&
                      peer.expected == 0 && !peer.pinned;
    if (idle && (oldest == peers_.end() || peer.seen_at < oldest->second->seen_at)) {
      oldest = each;
    }
  }
  if (oldest == peers_.end()) {
    return false;
  }
  PEERCORE_ASSERT(oldest->second->connection == nullptr && oldest->second->leaving == nullptr);
  stop_timers(*oldest->second);
  peers_.erase(oldest);
  return true;
}

void Node::stop_timers(Peer& peer) noexcept {
  peer.probes.clear();
  scheduler_.cancel(peer.check_at);
  scheduler_.cancel(peer.redial_at);
  scheduler_.cancel(peer.give_up_at);
  scheduler_.cancel(peer.resume_at);
}

link::Hold Node::hold_for(const Peer& peer) const noexcept {
  if (peer.full || scheduler_.is_scheduled(peer.resume_at)) {
    return link::Hold::all;
  }
  const bool asked = peer.requests + peer.expected > 0;
  switch (hold_) {
    case Hold::none:
      return link::Hold::none;
    case Hold::not_awaited:
      return asked ? link::Hold::none : link::Hold::all;
    case Hold::all_but_responses:
      return asked ? link::Hold::all_but_urgent : link::Hold::all;
    case Hold::all:
      break;
  }
  return link::Hold::all;
}

void Node::update_hold_and_flush(Peer& peer) noexcept {
  update_hold(peer);
  if (Connection* const over = peer.connection != nullptr ? peer.connection : peer.leaving) {
    flush_later(*over, Connection::Flush::now);  // sends the peer its new credit
  }
}

// A peer that does not read its responses is held until its queue has space.
void Node::on_response_sent(Peer& peer, const Result<link::Place>& sent) noexcept {
  peer.unanswered -= sent && peer.unanswered > 0 ? 1U : 0U;
  if (!sent && sent.error().code == Errc::link_queue_full && !std::exchange(peer.full, true)) {
    update_hold_and_flush(peer);
  }
}

void Node::clear_full(Peer& peer) noexcept {
  if (std::exchange(peer.full, false)) {
    update_hold_and_flush(peer);
  }
}

void Node::hold(Hold level) noexcept {
  hold_ = level;
  for (const auto& [id, peer] : peers_) {
    update_hold_and_flush(*peer);
  }
}

void Node::expect(Peer& peer, bool awaited) noexcept {
  peer.expected = awaited ? peer.expected + 1 : peer.expected - 1;
  if (hold_ != Hold::none) {
    update_hold_and_flush(peer);
  }
}

// A token bucket with a burst of one second. Received messages are always accepted, so the balance may go negative; the
// peer is held until it recovers.
void Node::count_message(Peer& peer) {
  const double rate = config_.max_message_rate;
  const Seconds now = scheduler_.now();
  peer.allowance = std::min(rate, peer.allowance + rate * (now - peer.counted_at).count()) - 1;
  peer.counted_at = now;
  if (peer.allowance < 0 && !scheduler_.is_scheduled(peer.resume_at)) {
    ++counters_.slowed;
    peer.resume_at = scheduler_.schedule(now + Seconds{-peer.allowance / rate}, resume_, tag_of(peer));
    update_hold(peer);
  }
}

void Node::on_resume(std::uint64_t tag) {
  Peer& peer = peer_of(tag);
  const Seconds paid_at = peer.counted_at + Seconds{-peer.allowance / config_.max_message_rate};
  if (paid_at > scheduler_.now()) {
    peer.resume_at = scheduler_.schedule(paid_at, resume_, tag);
    return;
  }
  update_hold_and_flush(peer);
}

// Schedules a flush, or a dial and the give-up timer.
void Node::need_link(Peer& peer, Connection::Flush when) {
  if (peer.connection != nullptr) {
    flush_later(*peer.connection, when);
    return;
  }
  start_give_up_timer(peer);
  // A dial would undo a move to a better address that the peer is making.
  const bool opening = peer.session->link() != nullptr && !peer.session->link()->open();
  if (peer.dial == 0 && !opening && !scheduler_.is_scheduled(peer.redial_at)) {
    dial_next(peer);
  }
  check_soon(peer, peer.endpoint || opening ? kHeadStart : Seconds{0});
}

void Node::await_link(Peer& peer, Linked linked) {
  if (peer.connection != nullptr) {
    linked(&peer);
    return;
  }
  need_link(peer);
  const bool has_choice = peer.sought || (peer.addresses.size() > 1 && peer.addresses.has_untried());
  if (const auto attempt = attempts_.find(peer.dial); attempt != attempts_.end() && !has_choice) {
    attempt->second.linked.push_back(std::move(linked));
  } else if (has_choice || peer.connections > 0) {  // or the peer has dialled this node
    peer.linked.push_back(std::move(linked));
  } else {
    linked(Error{Errc::link_lost, "the peer is not connected"});
  }
}

// Jitter keeps peers that were disconnected together from redialling together.
void Node::redial(Peer& peer) {
  if (!peer.endpoint || peer.dial != 0 || !(peer.wanted || peer.needs_link()) ||
      !scheduler_.is_scheduled(peer.give_up_at) || scheduler_.is_scheduled(peer.redial_at)) {
    return;
  }
  const double jitter = std::uniform_real_distribution(0.5, 1.0)(random_);
  const bool at_once = peer.addresses.has_untried() && peer.addresses.has_failed(*peer.endpoint);
  const Seconds delay = at_once ? Seconds{0} : backoff_delay(peer.redials++, config_.first_redial, config_.max_redial);
  peer.redial_at = scheduler_.schedule(scheduler_.now() + delay * jitter, redial_, tag_of(peer));
}

void Node::on_redial(std::uint64_t tag) {
  Peer& peer = peer_of(tag);
  if (peer.connection == nullptr && peer.dial == 0) {
    dial_next(peer);
  }
}

void Node::on_disconnected(Peer& peer, bool lost) {
  peer.seen_at = scheduler_.now();
  scheduler_.cancel(peer.check_at);
  if (leaving_) {
    give_up(peer, {Errc::link_lost, kStopped});
    return;
  }
  scheduler_.cancel(peer.give_up_at);
  start_give_up_timer(peer);
  if (lost || peer.needs_link()) {
    redial(peer);
    check_soon(peer, kHeadStart);
  }
}

// The peer has replaced the link. If this node has no other connection, the new link is another node's, with the same
// key. Two such nodes can take the link from each other for ever, each time before a large message is through.
void Node::on_displaced(Peer& peer) {
  if (peer.connections > 0 || handshakes_.size() > 0) {
    return;
  }
  const Seconds now = scheduler_.now();
  const Seconds previous = std::exchange(peer.displaced_at, now);
  if (!peer.displaced_since || now > previous + config_.give_up_after) {
    peer.displaced_since = now;
  } else if (now >= *peer.displaced_since + config_.give_up_after) {
    give_up(peer, {Errc::link_lost, "the peer keeps replacing the link: another node may have this node's key"});
  }
}

void Node::start_give_up_timer(Peer& peer) {
  if (!scheduler_.is_scheduled(peer.give_up_at)) {
    peer.give_up_at = scheduler_.schedule(scheduler_.now() + config_.give_up_after, give_up_, tag_of(peer));
  }
}

// Ends the peer's links. Their connections no longer belong to it, and close later: one may be in the middle of a read.
void Node::disconnect(Peer& peer, link::Reason reason, const Error& error) {
  if (std::exchange(peer.connections, 0) == 0) {
    return;
  }
  for (const auto& [number, connection] : connections_) {
    if (connection->peer() == &peer) {
      connection->leave(reason);
      uncount_source(*connection);
      connection->refuse(error.message());
      flush_later(*connection, Connection::Flush::now);
    }
  }
  peer.connection = peer.leaving = nullptr;
  peer.seen_at = scheduler_.now();
  if (std::exchange(peer.congestion, {}).level() != bandwidth::Congestion::none) {
    observer_.on_congestion(peer);
  }
  observer_.on_link(peer, false);
}

// Connections that exist at the deadline may still open. Later ones are not waited for, since failing handshakes can
// overlap without end.
void Node::on_give_up(std::uint64_t tag) {
  Peer& peer = peer_of(tag);
  // A dropped response is no loss: the peer has left, or its request has failed and is counted there.
  if (peer.session->has_waiting_messages() || peer.requests > 0 || !peer.linked.empty()) {
    ++counters_.gave_up;
  }
  const bool replaced = peer.last_error && peer.last_error->code == Errc::link_wrong_peer;
  const Error error =
      replaced ? *peer.last_error : Error{Errc::link_lost, with_last_error("the peer could not be reached", peer)};
  peer.last_chance = peer.last_chance != 0 ? peer.last_chance : last_number_;
  const auto may_open = [&](const auto& each) {
    return each.second->peer() == &peer && each.first <= peer.last_chance;
  };
  if (peer.connections > 0 && std::none_of(connections_.begin(), connections_.end(), may_open)) {
    disconnect(peer, link::Reason::silent, error);
  }
  give_up(peer, error);
}

// Drops undelivered messages, so the peer sees this node as restarted. The receive positions are kept.
void Node::give_up(Peer& peer, const Error& error) {
  scheduler_.cancel(peer.redial_at);
  scheduler_.cancel(peer.give_up_at);
  peer.redials = 0;
  if (peer.connections > 0) {
    // Wait for the pending handshake.
    if (!leaving_) {
      peer.give_up_at = scheduler_.schedule(scheduler_.now() + config_.max_redial, give_up_, tag_of(peer));
    }
    return;
  }
  peer.probes.clear();
  scheduler_.cancel(peer.check_at);
  peer.last_chance = 0;
  peer.displaced_since.reset();
  peer.searches = 0;
  peer.unanswered = 0;
  peer.full = false;
  update_hold(peer);
  peer.session->forget_unfinished();
  // A message is unsent only if the renewal drops it, and the renewal also resets the positions.
  std::array<std::uint64_t, link::kLanes> unsent_after{};
  unsent_after.fill(link::kMaxPosition);
  if (peer.session->waiting_bytes() > 0) {
    if (const auto id = link::draw_session_id()) {
      for (std::size_t lane = 0; lane < link::kLanes; ++lane) {
        unsent_after[lane] = peer.session->written(static_cast<link::Lane>(lane));
      }
      peer.session->renew(id.value());
    }
  }
  fail_requests(peer, error, false);
  for (const auto& [ticket, lane, end] : peer.deliveries.take_all()) {
    shaping().forget_deadline(ticket);
    if (end > unsent_after[static_cast<std::size_t>(lane)]) {
      observer_.on_unsent(ticket, error);
    } else {
      observer_.on_failed(ticket, error);
    }
  }
  for (const Linked& linked : std::exchange(peer.linked, {})) {
    linked(error);
  }
  observer_.on_room(peer);
}

void Node::on_deadline(std::uint64_t request) {
  Peer& peer = *requests_.at(request).peer;
  const std::string why = peer.connection != nullptr ? "the peer did not respond in time"
                                                     : with_last_error("the peer could not be reached in time", peer);
  if (const Ticket ticket = forget(request); ticket != 0) {
    observer_.on_failed(ticket, {Errc::request_timeout, why});
    observer_.on_room(peer);  // it may have been removed from the send queue
  }
}

// `only_taken`: only acknowledged requests; the others are resent.
void Node::fail_requests(const Peer& peer, const Error& error, bool only_taken) {
  if (peer.requests == 0) {
    return;
  }
  std::vector<std::uint64_t> gone;
  for (const auto& [number, request] : requests_) {
    if (request.peer == &peer &&
        (!only_taken || request.place.end <= peer.session->acknowledged(request.place.lane).end)) {
      gone.push_back(number);
    }
  }
  for (const std::uint64_t number : gone) {
    if (const Ticket ticket = forget(number); ticket != 0) {
      observer_.on_failed(ticket, error);
    }
  }
}

}  // namespace peercore::node
