#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <random>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "peercore/base/result.hpp"
#include "peercore/crypto/link_identity.hpp"
#include "peercore/link/commons.hpp"
#include "peercore/net/dialer.hpp"
#include "peercore/net/listener.hpp"
#include "peercore/node/config.hpp"
#include "peercore/node/connection.hpp"
#include "peercore/node/counters.hpp"
#include "peercore/node/endpoint.hpp"
#include "peercore/node/handshakes.hpp"
#include "peercore/node/peer.hpp"

namespace peercore::node {

/// One node on one event loop: it listens, dials, keeps a link to every peer that is needed, and finds it again when it
/// is lost.
///
/// What is sent to a peer that is away waits for it and goes when there is a link, dialled for the purpose if the
/// peer's address is known. After `Config::give_up_after` without a link everything that waits fails with
/// Errc::link_lost, or Errc::link_wrong_peer if the last to answer at that address was somebody else.
///
/// Thread safety: none; the loop's thread. Ownership: `loop` and `observer` outlive it. Destroying it cuts every
/// connection and tells nobody; `leave` ends them in good order, `cut` tells.
/// Fork: a child can do nothing with it but destroy it.
class Node final : private Connection::Owner {
 public:
  /// Called during the loop's turns, and during `send` and `leave`. May send. May not destroy the node.
  class Observer : public link::Landing {
   public:
    [[nodiscard]] link::Landing::Site site_for(std::string_view /*beginning*/, std::size_t /*size*/) override {
      return {};
    }
    /// A one-way message or a request. The views are valid during the call.
    virtual void on_message(Peer& peer, const link::Message& message) = 0;
    /// The peer's node has taken the message.
    virtual void on_delivered(Ticket ticket) = 0;
    /// A `reply` or `failure`.
    virtual void on_answer(Peer& peer, Ticket ticket, const link::Message& answer) = 0;
    /// Errc::link_lost or Errc::link_wrong_peer, as above; for a request also Errc::request_timeout.
    virtual void on_failed(Ticket ticket, const Error& error) = 0;
    /// Less waits for the peer than before.
    virtual void on_room(Peer& peer) = 0;

   protected:
    Observer() = default;
    Observer(const Observer&) = default;
    Observer& operator=(const Observer&) = default;
    ~Observer() = default;
  };

  /// Errc::invalid_config, Errc::crypto_failed. The identity is needed during the call only.
  [[nodiscard]] static Result<std::unique_ptr<Node>> create(net::LoopDriver& loop, net::Dialer dialer,
                                                            const crypto::KeyPair& identity, const Config& config,
                                                            Observer& observer);
  Node(const Node&) = delete;
  Node& operator=(const Node&) = delete;
  ~Node();

  [[nodiscard]] const std::string& id() const noexcept { return id_; }

  /// Returns where it listens, with the port that the system chose. Errors as `net::Listener::open`.
  [[nodiscard]] Result<Endpoint> listen(const Endpoint& at);

  /// Makes a link to whoever is there, or to `peer_id` if it is not empty, and remembers the address. A relay has to be
  /// told a `peer_id`. Who asks for the same while that is under way shares the outcome. `linked` is called later, with
  /// Errc::link_wrong_peer, link_handshake or what `net::Dialer` gives when it comes to nothing; at once with
  /// Errc::link_lost after `leave`.
  void dial(const Endpoint& to, const std::string& peer_id, Linked linked);
  /// Remembers where a peer is; it is dialled when something is sent. If it had another address and a link, a link to
  /// the new one takes that one's place as soon as it is open. Errc::invalid_argument for what is no peer id.
  [[nodiscard]] Result<Peer*> add_peer(const std::string& peer_id, const Endpoint& endpoint);
  /// Calls `linked` when there is a link to the peer, or with an error once a try to make one has failed: sooner than
  /// what was sent fails, which waits for further tries. At once when either is so already.
  void await_link(Peer& peer, Linked linked);
  /// Null for one that is not known.
  [[nodiscard]] Peer* find(const std::string& peer_id) const noexcept;
  [[nodiscard]] const std::unordered_map<std::string, std::unique_ptr<Peer>>& peers() const noexcept { return peers_; }

  /// Returns where the message ends, and errors as `link::Session::send`. With a ticket, `on_delivered` or `on_failed`
  /// follows. Goes at the next `flush`, or with whatever is written to the peer before.
  [[nodiscard]] Result<link::Place> send(Peer& peer, const link::Message& message, Ticket ticket = 0);
  /// The same follows for all that was sent up to `place`, the end of its lane's last message.
  static void await(Peer& peer, link::Place place, Ticket ticket) {
    peer.session->await_last(place.lane);
    peer.deliveries.add(place, ticket);
  }
  /// Sends it as a request; `on_answer` or `on_failed` follows, the latter with Errc::request_timeout after `within`.
  /// Returns the request's number.
  [[nodiscard]] Result<std::uint64_t> request(Peer& peer, link::Message message, Seconds within, Ticket ticket);
  /// Nothing follows for this request any more, and it is withdrawn (`link::Session::withdraw`), as after its timeout.
  /// Returns its ticket, 0 if it has ended already.
  Ticket forget(std::uint64_t request);
  /// For `Observer::on_message` and `on_answer`, as `link::Link::reject`: what the peer has sent does not decode.
  static void reject(Peer& peer) {
    if (link::Link* const link = peer.session->link()) {
      link->reject();
    }
  }
  /// Back-pressure: whoever is held may send no more than a window's worth (`link::Session::hold`).
  enum class Hold : std::uint8_t {
    nobody,
    unasked,      ///< not those from whom an answer is awaited: what cannot go on may be waiting for just that
    but_answers,  ///< those too, except for `link::Lane::urgent`, in which small answers come then
    everybody,
  };
  void hold(Hold who) noexcept;
  /// An answer is awaited from the peer that is none to a `request`, or is not awaited any more.
  void expect(Peer& peer, bool awaited) noexcept;
  /// Writes what was sent since the last time, one write for all messages to a peer. While a peer has not acknowledged
  /// the ones before, a few small messages without requests and answers wait for that, 0.2 ms at most.
  ///
  /// `acted`: false while messages that have come still wait for their handlers. Then nothing is written to their
  /// senders, since every write acknowledges what has come.
  void flush(bool acted = true);
  /// Writes what was sent to this peer as far as that goes now. For who has much more to send before `flush`.
  static void write_ahead(Peer& peer) {
    if (peer.connection != nullptr) {
      peer.connection->flush();
    }
  }
  /// What was sent to this peer does not wait for more: somebody may be waiting for it.
  void hurry(Peer& peer) { need_link(peer); }

  /// Takes no more connections, ends every link once the peer has what was sent, and fails what waits for peers that
  /// are away. A request that was on its way can still have a short answer, given at once: it goes with the news that
  /// the request was taken. `quiet` when nothing is left; at the latest after `link::Settings::leave_within` and a
  /// second.
  void leave();
  [[nodiscard]] bool quiet() const noexcept { return connections_.empty(); }
  /// Cuts every connection now. Whoever waits for anything is told that it has failed.
  void cut(const Error& error);

  [[nodiscard]] const Counters& counters() const noexcept { return counters_; }
  [[nodiscard]] const link::Commons& commons() const noexcept { return commons_; }
  [[nodiscard]] std::size_t connections() const noexcept { return connections_.size(); }
  [[nodiscard]] std::size_t handshakes() const noexcept { return handshakes_.size(); }
  /// Requests that wait for their answer.
  [[nodiscard]] std::size_t requests() const noexcept { return requests_.size(); }

 private:
  /// A connection on its way, or in its handshake.
  struct Attempt {
    Endpoint endpoint;
    std::string peer_id;
    std::vector<Linked> linked;
    std::unique_ptr<net::Dial> dial;
    bool outdated = false;  ///< the peer was given another address meanwhile
  };
  struct Request {
    Peer* peer;
    Ticket ticket;
    link::Place place;
    net::Timer deadline;
  };

  Node(net::LoopDriver& loop, net::Dialer dialer, crypto::LinkIdentity identity, const crypto::HashKey& key,
       const Config& config, Observer& observer);

  // node_links.cpp: what connections tell
  link::Session* on_peer(Connection& connection, const crypto::LinkPeer& remote) override;
  void on_open(Connection& connection, bool restarted) override;
  void on_message(Connection& connection, const link::Message& message) override;
  void on_acknowledged(Connection& connection, link::Place up_to) override;
  void on_leaving(Connection& connection, link::Reason reason) override;
  void on_closed(Connection& connection) override;
  void on_trim(std::uint64_t /*tag*/) { commons_.blocks().trim(); }
  void flush_later(Connection& connection, Connection::Flush when);
  void accept(std::unique_ptr<net::Stream> stream, const net::Address& from);
  void stop_trying(const Error& error);
  void connected(std::uint64_t number, Result<std::unique_ptr<net::Stream>> stream);
  Connection& begin(std::uint64_t number, std::unique_ptr<net::Stream> stream, link::Link::Options options);
  void finish(std::uint64_t attempt, Result<Peer*> result);
  void leave_attempt(Peer& peer);

  // node_peers.cpp: who is there, who is away
  [[nodiscard]] Result<Peer*> remember(const std::string& peer_id, bool invited);
  [[nodiscard]] bool make_room();
  void stop_timers(const Peer& peer) noexcept;
  void need_link(Peer& peer, Connection::Flush when = Connection::Flush::now);
  void redial(Peer& peer);
  void give_up(Peer& peer, const Error& error);
  void fail_requests(const Peer& peer, const Error& error, bool only_taken);
  void went_away(Peer& peer, bool lost);
  void on_redial(std::uint64_t peer);
  void on_give_up(std::uint64_t peer);
  void on_deadline(std::uint64_t request);
  void count_message(Peer& peer);
  void on_resume(std::uint64_t peer);
  void let_ask(Peer& peer) noexcept;
  [[nodiscard]] link::Hold hold_for(const Peer& peer) const noexcept;
  void update_hold(const Peer& peer) noexcept { peer.session->hold(hold_for(peer)); }
  void update_hold_and_tell(Peer& peer) noexcept;
  void answered(Peer& peer, const Result<link::Place>& sent) noexcept;

  /// Calls a method of the node when a timer is due, with the timer's tag: a request's number, or a peer's place in
  /// memory. A peer's timers are cancelled before it goes.
  template <auto Method>
  class Due final : public net::TimerHeap::Handler {
   public:
    explicit Due(Node& node) noexcept : node_(node) {}
    void on_timer(net::Timer /*timer*/, std::uint64_t tag) override { (node_.*Method)(tag); }

   private:
    Node& node_;
  };

  static constexpr const char* kStopped = "this node was stopped";

  Observer& observer_;
  Config config_;
  crypto::LinkIdentity identity_;
  crypto::IdentityVerifier verifier_;
  link::Commons commons_;
  net::LoopDriver& loop_;
  net::Dialer dialer_;
  std::string id_;
  Counters counters_;
  Connection::Shared shared_;
  Handshakes handshakes_;
  std::minstd_rand random_;  ///< spreads redials; nothing secret
  Due<&Node::on_redial> redial_{*this};
  Due<&Node::on_give_up> give_up_{*this};
  Due<&Node::on_deadline> deadline_{*this};
  Due<&Node::on_resume> resume_{*this};
  Due<&Node::on_trim> trim_{*this};
  net::Timer trim_at_;
  bool leaving_ = false;
  Hold hold_ = Hold::nobody;

  std::uint64_t last_number_ = 0;  ///< of connections, attempts and requests
  std::vector<std::unique_ptr<net::Listener>> listeners_;
  std::unordered_map<std::string, std::unique_ptr<Peer>> peers_;
  std::unordered_map<std::uint64_t, Attempt> attempts_;
  std::unordered_map<std::uint64_t, std::unique_ptr<Connection>> connections_;
  std::unordered_map<std::uint64_t, Request> requests_;
  std::unordered_map<std::string, std::size_t> links_from_;  ///< by `Connection::source`
  std::vector<std::uint64_t> unflushed_;                     ///< connections with something to say
};

}  // namespace peercore::node
