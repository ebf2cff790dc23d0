#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <random>
#include <span>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "peercore/base/result.hpp"
#include "peercore/crypto/link_identity.hpp"
#include "peercore/link/context.hpp"
#include "peercore/net/scheduler.hpp"
#include "peercore/node/config.hpp"
#include "peercore/node/connection.hpp"
#include "peercore/node/counters.hpp"
#include "peercore/node/endpoint.hpp"
#include "peercore/node/handshakes.hpp"
#include "peercore/node/knocks.hpp"
#include "peercore/node/peer.hpp"
#include "peercore/node/relay.hpp"
#include "peercore/node/transport.hpp"

namespace peercore::node {

/// What a failed dial says about the peer.
enum class DialFailure : std::uint8_t {
  other,
  refused,  ///< it has proved its id, and turned this node away
  gone,     ///< nothing listens at the address, another node does, or the relay there has seen the peer go
};

/// Listens, dials, keeps a link to every peer that is needed, and reconnects with back-off.
///
/// Messages for a disconnected peer are queued, and the peer is dialled if its address is known. After
/// `Config::give_up_after` without a link they fail with Errc::link_lost, or Errc::link_wrong_peer if another peer last
/// responded at that address.
///
/// Not thread-safe. `scheduler` and `observer` outlive it. Destroying it closes all connections without callbacks; see
/// `leave` and `cut`. A forked child may only destroy it.
class Node final : private Connection::Owner {
 public:
  /// Called from the scheduler, and during `send` and `leave`. May send; must not destroy the node.
  class Observer : public link::TailAllocator {
   public:
    [[nodiscard]] link::TailAllocator::TailBuffer allocate_tail(std::string_view /*beginning*/,
                                                                std::size_t /*size*/) override {
      return {};
    }
    /// A one-way message or a request. The views are valid during the call.
    virtual void on_message(Peer& peer, const link::Message& message) = 0;
    /// The peer has acknowledged the message.
    virtual void on_delivered(Ticket ticket) = 0;
    /// A `reply` or `failure`.
    virtual void on_answer(Peer& peer, Ticket ticket, const link::Message& response) = 0;
    /// Errc::link_lost or Errc::link_wrong_peer, as above; after a timeout or deadline Errc::request_timeout.
    virtual void on_failed(Ticket ticket, const Error& error) = 0;
    /// In place of `on_failed`, for a dropped message that no link has written in full. The peer cannot have it.
    virtual void on_unsent(Ticket ticket, const Error& error) { on_failed(ticket, error); }
    /// The peer's send queue has shrunk.
    virtual void on_room(Peer& peer) = 0;
    /// A link has opened, or the peer's last connection has closed or it has restarted. May repeat the last value.
    virtual void on_link(Peer& /*peer*/, bool /*up*/) {}
    /// `Peer::congestion` has a new level.
    virtual void on_congestion(Peer& /*peer*/) {}
    /// Whether the peer may have a link. Asked before a dial, and after every handshake.
    [[nodiscard]] virtual bool allows(const std::string& /*peer_id*/) { return true; }
    /// Something waits for a peer that has no address, or none that works so far: see `learn`. Repeats with back-off.
    virtual void on_unreachable(Peer& /*peer*/) {}
    /// A dial that named a peer has failed.
    virtual void on_dial_failed(const std::string& /*peer_id*/, const Endpoint& /*at*/, DialFailure /*cause*/) {}

   protected:
    Observer() = default;
    Observer(const Observer&) = default;
    Observer& operator=(const Observer&) = default;
    ~Observer() = default;
  };

  /// Errc::invalid_config, Errc::crypto_failed. The identity is needed during the call only.
  [[nodiscard]] static Result<std::unique_ptr<Node>> create(net::Scheduler& scheduler,
                                                            std::unique_ptr<Transport> transport,
                                                            const crypto::KeyPair& identity, const Config& config,
                                                            Observer& observer);
  Node(const Node&) = delete;
  Node& operator=(const Node&) = delete;
  ~Node();

  [[nodiscard]] const std::string& id() const noexcept { return id_; }

  /// Returns the bound endpoint, or the transport's error.
  [[nodiscard]] Result<Endpoint> listen(const Endpoint& at);

  /// Links to `peer_id`, or to any peer if it is empty (not through a relay), and records the address. Identical
  /// concurrent dials share one attempt. `linked` gets the peer, Errc::link_wrong_peer, link_handshake or the
  /// transport's error; after `leave`, Errc::link_lost at once.
  void dial(const Endpoint& to, const std::string& peer_id, Linked linked);
  /// As `dial`, on a stream that is open already. The link replaces the peer's present one; no address is recorded.
  void dial_over(std::unique_ptr<net::ByteStream> stream, const std::string& scheme, const std::string& peer_id,
                 Linked linked);
  /// Responds to a handshake on a stream, as if a listener had accepted it. `source` as in `Transport::Accepted`.
  void accept(std::unique_ptr<net::ByteStream> stream, const std::string& scheme, const std::string& source);
  /// Records a peer's addresses; the best that works (`AddressBook`) is used from the first send on. If a linked peer's
  /// address is not among them, a new link replaces the old one. Errc::invalid_argument for an invalid id.
  [[nodiscard]] Result<Peer*> add_peer(const std::string& peer_id, std::span<const Endpoint> endpoints);
  [[nodiscard]] Result<Peer*> add_peer(const std::string& peer_id, const Endpoint& endpoint) {
    return add_peer(peer_id, std::span(&endpoint, 1));
  }
  /// Records a peer without an address, so that messages can wait for `learn`. Errors as `add_peer`.
  [[nodiscard]] Result<Peer*> seek(const std::string& peer_id);
  /// Replaces the addresses that were found or hinted at. They come after those of `add_peer`.
  void learn(Peer& peer, AddressBook::Origin origin, const std::vector<Endpoint>& endpoints);
  /// Calls `linked` when there is a link or one attempt has failed, possibly at once. Queued messages wait for retries.
  void await_link(Peer& peer, Linked linked);
  /// Forgets the peer's addresses. An open link stays; without one, what waits for the peer fails with Errc::link_lost.
  void remove_peer(Peer& peer);
  /// As `remove_peer`, for a peer that `Observer::allows` now refuses: its links and dials end at once, and nothing
  /// more is read from them. The next `flush` tells the peer. Safe in `Observer::on_message` and `allows`.
  void revoke(Peer& peer);
  /// Closes the peer's link gracefully, and neither side redials until it has something to send. False if the link
  /// stays, because a message has yet to leave or a response is outstanding.
  bool release(Peer& peer);
  /// Null for an unknown peer.
  [[nodiscard]] Peer* find(const std::string& peer_id) const noexcept;
  [[nodiscard]] const std::unordered_map<std::string, std::unique_ptr<Peer>>& peers() const noexcept { return peers_; }

  [[nodiscard]] Knocks& knocks() noexcept { return knocks_; }
  /// Whether its TCP and Unix listeners are also a relay's, with reservations for those whom `Observer::allows`.
  void set_relaying(bool on);
  /// Null unless it is relaying.
  [[nodiscard]] Relay* relay() noexcept { return relay_.get(); }

  /// Queues a message for the next `flush` and returns its end position; errors as `link::Session::send`. With a
  /// ticket, `on_delivered` or `on_failed` follows.
  [[nodiscard]] Result<link::Place> send(Peer& peer, const link::Message& message, Ticket ticket = 0);
  /// For `Shaping::add_deadline`.
  [[nodiscard]] Shaping& shaping() noexcept { return shared_.shaping; }
  /// Limits the bytes a second to one peer, known or not, from the next `flush` on. `bandwidth::kUnlimited` lifts it.
  void set_limit(const std::string& peer_id, double rate);
  /// Attaches a ticket to everything sent up to `place`, the end of its lane's last message.
  static void await(Peer& peer, link::Place place, Ticket ticket) {
    peer.session->await_last(place.lane);
    peer.deliveries.add(place, ticket);
  }
  /// Returns the request's number. `on_answer` or `on_failed` follows, with Errc::request_timeout after `within`.
  [[nodiscard]] Result<std::uint64_t> request(Peer& peer, link::Message message, Seconds within, Ticket ticket);
  /// Cancels a request and withdraws it (`link::Session::withdraw`). Returns its ticket, or 0 if it has already ended.
  Ticket forget(std::uint64_t request);
  /// For `Observer::on_message` and `on_answer`: the message cannot be decoded (`link::Link::reject`).
  static void reject(Peer& peer) {
    if (link::Link* const link = peer.session->link()) {
      link->reject();
    }
  }
  /// Backpressure levels: which peers get no more credit (`link::Session::hold`).
  enum class Hold : std::uint8_t {
    none,
    not_awaited,        ///< all but peers that owe a response, which handlers may be waiting for
    all_but_responses,  ///< those too, except for `link::Lane::urgent`, which small responses then use
    all,
  };
  void hold(Hold level) noexcept;
  /// Counts a response that is awaited outside `request`, or uncounts it.
  void expect(Peer& peer, bool awaited) noexcept;
  /// Writes pending messages, one write per peer. A few small one-way messages may wait up to 0.2 ms for an outstanding
  /// acknowledgement.
  ///
  /// `acted`: false while received messages await their handlers. Their senders are then skipped, since every write
  /// acknowledges.
  void flush(bool acted = true);
  /// Writes to this peer now, for a caller with much more to send before `flush`.
  static void write_ahead(Peer& peer) {
    if (peer.connection != nullptr) {
      peer.connection->flush();
    }
  }
  /// Disables coalescing for this peer's next flush.
  void hurry(Peer& peer) { need_link(peer); }

  /// Shuts down gracefully: stops listening and dialling, drains every link, and fails messages for disconnected peers.
  /// A request in flight can still get an immediate, short response. `quiet` becomes true within
  /// `link::Settings::leave_within` plus a second.
  void leave();
  [[nodiscard]] bool quiet() const noexcept { return connections_.empty(); }
  /// Closes every connection now, and fails everything pending with `error`.
  void cut(const Error& error);

  [[nodiscard]] const Counters& counters() const noexcept { return counters_; }
  [[nodiscard]] const link::Context& link_context() const noexcept { return context_; }
  [[nodiscard]] std::size_t connections() const noexcept { return connections_.size(); }
  [[nodiscard]] std::size_t handshakes() const noexcept { return handshakes_.size(); }
  /// Outstanding requests.
  [[nodiscard]] std::size_t requests() const noexcept { return requests_.size(); }

 private:
  /// An outgoing connection, until its link opens.
  struct Attempt {
    Route route;
    std::string peer_id;
    std::vector<Linked> linked;
    Transport::Handle dial;
    bool outdated = false;  ///< the peer's address has changed since
  };
  struct Request {
    Peer* peer;
    Ticket ticket;
    link::Place place;
    net::Timer deadline;
  };

  Node(net::Scheduler& scheduler, std::unique_ptr<Transport> transport, crypto::LinkIdentity identity,
       const crypto::HashKey& key, std::uint64_t seed, const Config& config, Observer& observer);

  // Connection events
  link::Session* on_peer(Connection& connection, const crypto::LinkPeer& remote) override;
  void on_open(Connection& connection, bool restarted) override;
  void on_message(Connection& connection, const link::Message& message) override;
  void on_acknowledged(Connection& connection, link::Place up_to) override;
  void on_leaving(Connection& connection, link::Reason reason) override;
  bool on_first_byte(Connection& connection, char byte) override;
  void on_closed(Connection& connection) override;
  void on_congestion(Peer& peer) override { observer_.on_congestion(peer); }
  void on_expired(Peer& peer, Ticket ticket) override;
  void on_trim(std::uint64_t /*tag*/) { context_.blocks().trim(); }
  void flush_later(Connection& connection, Connection::Flush when);
  void uncount_source(const Connection& connection);
  void stop_connecting(const Error& error);
  void connected(std::uint64_t number, Result<std::unique_ptr<net::ByteStream>> stream);
  Connection& begin(std::uint64_t number, std::unique_ptr<net::ByteStream> stream, link::Link::Options options,
                    Route route, Connection::Origin origin);
  void finish(std::uint64_t attempt, Result<Peer*> result, DialFailure cause = DialFailure::other);
  void on_dial_failed(Peer& peer, const Route& route, const Error& error);
  void abandon_attempt(Peer& peer);

  // Addresses (node_addresses.cpp)
  void dial_next(Peer& peer);
  void check_soon(Peer& peer, Seconds delay);
  void on_check(std::uint64_t peer);
  void ping_if_due(Peer& peer);
  [[nodiscard]] bool is_silent(const Peer& peer) const;
  void probe(Peer& peer, const Endpoint& endpoint);
  void on_probed(Peer& peer, const Endpoint& endpoint, std::optional<Seconds> round_trip);
  void move_to(Peer& peer, const Endpoint& endpoint);

  // Peers
  [[nodiscard]] Result<Peer*> find_or_add(const std::string& peer_id, bool trusted);
  [[nodiscard]] bool evict_peer();
  void stop_timers(Peer& peer) noexcept;
  void need_link(Peer& peer, Connection::Flush when = Connection::Flush::now);
  void redial(Peer& peer);
  void start_give_up_timer(Peer& peer);
  void disconnect(Peer& peer, link::Reason reason, const Error& error);
  void on_displaced(Peer& peer);
  void give_up(Peer& peer, const Error& error);
  void fail_requests(const Peer& peer, const Error& error, bool only_taken);
  void on_disconnected(Peer& peer, bool lost);
  void on_redial(std::uint64_t peer);
  void on_give_up(std::uint64_t peer);
  void on_deadline(std::uint64_t request);
  void count_message(Peer& peer);
  void on_resume(std::uint64_t peer);
  void clear_full(Peer& peer) noexcept;
  [[nodiscard]] link::Hold hold_for(const Peer& peer) const noexcept;
  void update_hold(const Peer& peer) noexcept { peer.session->hold(hold_for(peer)); }
  void update_hold_and_flush(Peer& peer) noexcept;
  void on_response_sent(Peer& peer, const Result<link::Place>& sent) noexcept;

  /// Forwards a timer to a method. The tag is a request's number or a Peer's address; a peer's timers are cancelled
  /// before it is destroyed.
  template <auto Method>
  class Due final : public net::TimerHeap::Handler {
   public:
    explicit Due(Node& node) noexcept : node_(node) {}
    void on_timer(net::Timer /*timer*/, std::uint64_t tag) override { (node_.*Method)(tag); }

   private:
    Node& node_;
  };

  [[nodiscard]] static std::uint64_t tag_of(const Peer& peer) noexcept {
    return reinterpret_cast<std::uintptr_t>(&peer);
  }
  [[nodiscard]] static Peer& peer_of(std::uint64_t tag) noexcept {
    // NOLINTNEXTLINE(performance-no-int-to-ptr): it was one
    return *reinterpret_cast<Peer*>(static_cast<std::uintptr_t>(tag));
  }

  static constexpr const char* kStopped = "this node was stopped";
  /// How long a dial has to itself before the other addresses are probed: RFC 8305's connection attempt delay.
  static constexpr Seconds kHeadStart{0.25};

  Observer& observer_;
  Config config_;
  crypto::LinkIdentity identity_;
  crypto::IdentityVerifier verifier_;
  link::Context context_;
  net::Scheduler& scheduler_;
  std::unique_ptr<Transport> transport_;
  std::string id_;
  Counters counters_;
  Connection::Shared shared_;
  Handshakes handshakes_;
  Knocks knocks_;
  std::unique_ptr<Relay> relay_;
  std::minstd_rand random_;  ///< redial jitter; not for secrets
  Due<&Node::on_redial> redial_{*this};
  Due<&Node::on_give_up> give_up_{*this};
  Due<&Node::on_deadline> deadline_{*this};
  Due<&Node::on_resume> resume_{*this};
  Due<&Node::on_check> check_{*this};
  Due<&Node::on_trim> trim_{*this};
  net::Timer trim_at_;
  bool leaving_ = false;
  Hold hold_ = Hold::none;

  std::uint64_t last_number_;  ///< of connections, attempts and requests
  std::vector<Transport::Handle> listeners_;
  std::unordered_map<std::string, std::unique_ptr<Peer>> peers_;
  std::unordered_map<std::uint64_t, Attempt> attempts_;
  std::unordered_map<std::uint64_t, std::unique_ptr<Connection>> connections_;
  std::unordered_map<std::uint64_t, Route> routes_;  ///< of `connections_`
  std::unordered_map<std::uint64_t, Request> requests_;
  std::unordered_map<std::string, std::size_t> links_from_;  ///< by `Connection::source`
  std::vector<std::uint64_t> unflushed_;                     ///< connections with pending output
};

}  // namespace peercore::node
