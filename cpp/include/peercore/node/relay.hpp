#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <limits>
#include <memory>
#include <string>
#include <string_view>
#include <unordered_map>
#include <unordered_set>
#include <vector>

#include "peercore/base/clock.hpp"
#include "peercore/base/result.hpp"
#include "peercore/net/scheduler.hpp"
#include "peercore/node/endpoint.hpp"
#include "peercore/node/handshakes.hpp"
#include "peercore/node/transport.hpp"

namespace peercore::node {

/// What a client sends to a relay first: "peercore relay 1 <peer id>\n".
[[nodiscard]] std::string relay_request(std::string_view peer_id);

/// Forwards connections between nodes that cannot reach each other. A client names a peer, and bytes are then copied
/// both ways. The relay dials a configured peer, which may be behind another relay; a peer with a reservation is asked
/// to dial the relay. The link is end to end: the relay cannot read, alter or impersonate, but it sees who talks to
/// whom, when and how much.
///
/// Not thread-safe. `scheduler` outlives it. Destroying it closes every relayed connection.
class Relay final {
 public:
  /// Every request begins with this byte.
  static constexpr char kFirstByte = 'p';
  /// All that a caller gets if its peer has just closed its reservation, as the end of a process does.
  static constexpr char kGoneByte = 'g';

  struct Config {
    /// The timeout for a client's request, and again for dialling the peer.
    Seconds request_within{10.0};
    /// The idle timeout of a relayed connection. Links send keep-alives more often.
    Seconds max_idle{600.0};
    /// A reservation ends after this long without a ping. Nodes send one every 5 s.
    Seconds max_reservation_silence{30.0};
    std::size_t max_connections = 10'000;
    /// Connections to one reserved peer, and new ones a second from one source to all such peers. A node drops
    /// a stranger after 10 s, so with these defaults one source cannot lock others out.
    std::size_t max_connections_per_peer = 2'000;
    double max_connection_rate = 100;
    /// For each direction of each relayed connection.
    double max_bytes_per_second = std::numeric_limits<double>::infinity();
    /// Clients that have made no request yet, in total and per source. Beyond that the oldest is dropped.
    std::size_t max_waiting = 1024;
    std::size_t max_waiting_per_source = 512;
    /// If set, it decides on each reservation in place of `allow`, once the peer has proved its id. May call `revoke`.
    std::function<bool(const std::string& peer_id)> allows{};
  };

  /// Monotonic.
  struct Counters {
    std::uint64_t accepted = 0;
    std::uint64_t opened = 0;       ///< relayed connections
    std::uint64_t refused = 0;      ///< no valid request, an unknown peer, or over a limit
    std::uint64_t unreachable = 0;  ///< failed dials to known peers, and calls that were not fetched
    std::uint64_t bytes = 0;        ///< forwarded
  };

  /// `transport` may be null if neither `listen` nor `set_peer` is used.
  Relay(net::Scheduler& scheduler, std::unique_ptr<Transport> transport, const Config& config);
  Relay(const Relay&) = delete;
  Relay& operator=(const Relay&) = delete;
  ~Relay();

  /// As `Node::listen`. Not for `tls://` and `relay://`.
  [[nodiscard]] Result<Endpoint> listen(const Endpoint& at);
  /// Sets or replaces a peer's address. Errc::invalid_argument for an invalid id.
  [[nodiscard]] Result<void> set_peer(const std::string& peer_id, const Endpoint& at);
  /// Existing relayed connections stay open.
  void forget_peer(const std::string& peer_id) { peers_.erase(peer_id); }
  /// Lets a peer hold reservations. Errc::invalid_argument for an invalid id.
  [[nodiscard]] Result<void> allow(const std::string& peer_id);
  /// Ends a peer's reservations, and the relayed connections that came through them.
  void revoke(const std::string& peer_id);
  /// Takes a client as if a listener had accepted it. `begun` is the part of its request that has been read.
  /// A proxy cuts connections of its own accord, so the end of one that `may_be_proxied` never leads to `kGoneByte`.
  void accept(std::unique_ptr<net::ByteStream> stream, const std::string& source, std::string_view begun = {},
              bool may_be_proxied = false);

  [[nodiscard]] std::size_t connections() const noexcept { return connections_.size(); }
  /// Peers that hold one.
  [[nodiscard]] std::size_t reservations() const noexcept { return reservations_.size(); }
  [[nodiscard]] const Counters& counters() const noexcept { return counters_; }

 private:
  class RelayedConnection;
  class Client;

  void open_connection(std::unique_ptr<net::ByteStream> caller, const std::string& peer_id, const std::string& source);
  [[nodiscard]] bool admit(const std::string& source);
  [[nodiscard]] bool reserve(Client& client);
  void note_gone(const std::string& peer_id);
  void end_client(std::uint64_t number);

  net::Scheduler& scheduler_;
  std::unique_ptr<Transport> transport_;
  Config config_;
  Counters counters_;
  Handshakes waiting_;
  std::vector<char> buffer_;  ///< shared by all relayed connections
  std::uint64_t last_number_ = 0;
  std::vector<Transport::Handle> listeners_;
  std::unordered_map<std::string, Endpoint> peers_;
  std::unordered_set<std::string> allowed_;
  std::unordered_map<std::string, std::size_t> connections_to_;         ///< through each peer's reservations; never 0
  std::unordered_map<std::string, Seconds> gone_until_;                 ///< the peers for `kGoneByte`
  std::unordered_map<std::string, std::vector<Client*>> reservations_;  ///< by peer, the oldest first
  std::unordered_map<std::string, RelayedConnection*> calls_;           ///< by token, until the peer fetches it
  std::unordered_map<std::string, Seconds> sources_;                    ///< when each has its full burst again
  Seconds pruned_at_{0};
  std::unordered_map<std::uint64_t, std::unique_ptr<Client>> clients_;
  std::unordered_map<std::uint64_t, std::unique_ptr<RelayedConnection>> connections_;
};

}  // namespace peercore::node
