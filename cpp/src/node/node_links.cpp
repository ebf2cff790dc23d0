// What connections tell their node.

#include <algorithm>
#include <utility>

#include "peercore/node/node.hpp"
#include "peercore/node/relay.hpp"

namespace peercore::node {

void Node::accept(std::unique_ptr<net::Stream> stream, const net::Address& from) {
  ++counters_.accepted;
  const std::uint64_t number = ++last_number_;
  const auto too_many = handshakes_.begin(number, source_of(from));
  if (too_many) {
    ++counters_.handshakes_cut;
    on_closed(*connections_.at(*too_many));
  }
  Connection& connection = begin(number, std::move(stream), {crypto::LinkHandshake::Role::responder, {}});
  connection.source = source_of(from);
  connection.flush();
}

// No new connections, neither way.
void Node::stop_trying(const Error& error) {
  leaving_ = true;
  listeners_.clear();
  while (!attempts_.empty()) {
    finish(attempts_.begin()->first, error);
  }
}

void Node::connected(std::uint64_t number, Result<std::unique_ptr<net::Stream>> stream) {
  if (!stream) {
    finish(number, stream.error());
    return;
  }
  const Attempt& attempt = attempts_.at(number);
  if (attempt.endpoint.relay) {
    const std::string request = relay_request(attempt.peer_id);
    const net::Stream::Io io = stream.value()->write(request);
    if (io.kind != net::Stream::Io::Kind::done || io.bytes != request.size()) {
      finish(number, Error{Errc::connect_failed, "the relay at " + attempt.endpoint.text() + " takes no request"});
      return;
    }
  }
  Connection& connection =
      begin(number, std::move(stream).value(), {crypto::LinkHandshake::Role::initiator, attempt.peer_id});
  connection.dialled = true;
  connection.relay = attempt.endpoint.relay ? attempt.endpoint.text() : "";
  connection.flush();
}

Connection& Node::begin(std::uint64_t number, std::unique_ptr<net::Stream> stream, link::Link::Options options) {
  return *(connections_[number] = std::make_unique<Connection>(shared_, number, std::move(stream), std::move(options)));
}

// Ends an attempt to reach somebody; who waited for it is told last.
void Node::finish(std::uint64_t attempt, Result<Peer*> result) {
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
      peer->trouble = result.error();
    }
    if (peer != nullptr && peer->connection == nullptr && !leaving_) {
      redial(*peer);
    }
  }
  for (const Linked& linked : ended.linked) {
    linked(result);
  }
}

// What waits for the dial under way, which may take long to fail, waits for the next link instead.
void Node::leave_attempt(Peer& peer) {
  if (const auto under_way = attempts_.find(std::exchange(peer.dial, 0)); under_way != attempts_.end()) {
    for (Linked& linked : std::exchange(under_way->second.linked, {})) {
      peer.linked.push_back(std::move(linked));
    }
    under_way->second.outdated = true;
  }
  loop_.cancel(peer.redial_at);
  peer.redials = 0;
  peer.trouble.reset();
}

link::Session* Node::on_peer(Connection& connection, const crypto::LinkPeer& remote) {
  const auto others = links_from_.find(connection.source);
  if (others != links_from_.end() && others->second >= config_.max_links_per_source) {
    connection.refusal = "this node has as many links from that address as it may have";
  } else if (const auto peer = remember(remote.peer_id, connection.dialled); !peer) {
    connection.refusal = peer.error().message();
  } else if (peer.value()->connections >= config_.max_connections_per_peer) {
    connection.refusal = "this node has as many links with the peer as it may have";
  } else {
    connection.peer = peer.value();
    ++connection.peer->connections;
    if (!connection.source.empty()) {
      ++links_from_[connection.source];
    }
    return connection.peer->session.get();
  }
  ++counters_.refused;
  return nullptr;
}

void Node::on_open(Connection& connection, bool restarted) {
  Peer& peer = *connection.peer;
  ++counters_.opened;
  handshakes_.end(connection.number());
  peer.connection = &connection;
  let_ask(peer);  // a new link allows nothing to who is held: two nodes that hold each other would stay so
  peer.redials = 0;
  peer.trouble.reset();
  loop_.cancel(peer.redial_at);
  loop_.cancel(peer.give_up_at);
  if (restarted) {
    peer.owed = 0;
    fail_requests(peer, {Errc::link_lost, "the peer was restarted before it had answered"}, true);
  }
  if (const auto found = attempts_.find(connection.number()); found != attempts_.end()) {
    const bool moved = found->second.outdated && peer.endpoint && peer.endpoint != found->second.endpoint;
    if (!moved) {
      peer.endpoint = found->second.endpoint;
    }
    peer.wanted = true;
    finish(connection.number(), &peer);
    if (moved) {
      dial(*peer.endpoint, peer.id, nullptr);
    }
  }
  for (const Linked& linked : std::exchange(peer.linked, {})) {
    linked(&peer);
  }
}

void Node::on_message(Connection& connection, const link::Message& message) {
  connection.ping_once();
  if (config_.max_message_rate > 0) {
    count_message(*connection.peer);
  }
  if (message.kind == link::MessageKind::one_way || message.kind == link::MessageKind::request) {
    if (config_.acts_later) {
      flush_later(connection, Connection::Flush::after_handlers);
    }
    connection.peer->owed += message.kind == link::MessageKind::request ? 1U : 0U;
    observer_.on_message(*connection.peer, message);
    return;
  }
  // Nobody but the peer that was asked may answer.
  const auto found = requests_.find(message.request_id);
  if (found != requests_.end() && found->second.peer == connection.peer) {
    observer_.on_answer(*connection.peer, forget(message.request_id), message);
  }
}

void Node::on_acknowledged(Connection& connection, link::Place up_to) {
  connection.ping_once();
  Peer& peer = *connection.peer;
  let_ask(peer);
  peer.deliveries.acknowledge(up_to, [this](Ticket ticket) { observer_.on_delivered(ticket); });
  observer_.on_room(peer);
}

void Node::on_leaving(Connection& connection, link::Reason reason) {
  Peer* const peer = connection.peer;
  if (peer != nullptr && peer->connection == &connection) {
    peer->connection = nullptr;
    if (reason != link::Reason::replaced) {
      peer->leaving = &connection;
      // A peer that leaves a link in use is being restarted, one that leaves an idle link does without it.
      went_away(*peer, loop_.now() < connection.link().used_at() + config_.max_idle / 2);
    }
  }
  flush_later(connection, Connection::Flush::soon);
}

void Node::flush_later(Connection& connection, Connection::Flush when) {
  if (connection.flush_due == Connection::Flush::none) {
    unflushed_.push_back(connection.number());
  }
  connection.flush_due = std::max(connection.flush_due, when);
}

void Node::on_closed(Connection& connection) {
  const std::uint64_t number = connection.number();
  const link::Reason reason = connection.link().reason();
  const Error error = connection.error();
  Peer* const peer = connection.peer;
  const std::string peer_id = peer != nullptr ? peer->id : std::string();
  const bool carried = peer != nullptr && peer->connection == &connection;
  if (peer != nullptr && peer->leaving == &connection) {
    peer->leaving = nullptr;
  }
  if (const auto others = links_from_.find(connection.source);
      peer != nullptr && others != links_from_.end() && --others->second == 0) {
    links_from_.erase(others);
  }
  handshakes_.end(number);
  connections_.erase(number);  // before anything else: its link refers to the peer's session
  const bool in_order = reason == link::Reason::leaving || reason == link::Reason::replaced;
  counters_.left += reason == link::Reason::leaving ? 1U : 0U;
  counters_.lost += carried && !in_order ? 1U : 0U;
  if (peer != nullptr) {
    --peer->connections;
    peer->connection = carried ? nullptr : peer->connection;
    const bool alone = peer->connections == 0 && (leaving_ || !loop_.timers().is_scheduled(peer->give_up_at));
    if (carried || alone) {
      went_away(*peer, !in_order);
    }
  }
  const auto attempt = attempts_.find(number);
  const bool other_link = peer != nullptr && (reason == link::Reason::replaced ||
                                              (reason == link::Reason::refused && peer->connections > 0));
  if (attempt != attempts_.end() && other_link) {
    // Two nodes that dialled each other have agreed on another link than this one.
    if (peer->connection == nullptr) {
      for (Linked& linked : std::exchange(attempt->second.linked, {})) {
        peer->linked.push_back(std::move(linked));
      }
    }
    finish(number, peer);
  } else {
    finish(number, error);
  }
  // Links that were refused for others may all have ended: then somebody has to begin anew.
  if (Peer* const left = find(peer_id); left != nullptr && left->connections == 0 && !leaving_) {
    redial(*left);
  }
}

}  // namespace peercore::node
