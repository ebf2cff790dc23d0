#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <unordered_map>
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

/// Forwards connections between nodes that cannot reach each other. A client names a configured peer, which may be
/// behind another relay, and bytes are then copied both ways. The link is end to end: the relay cannot read, alter or
/// impersonate, but it sees who talks to whom, when and how much.
///
/// Not thread-safe. `scheduler` outlives it. Destroying it closes every passage (a pair of forwarded connections).
class Relay final {
 public:
  struct Config {
    /// The timeout for a client's request, and again for dialling the peer.
    Seconds request_within{10.0};
    /// The idle timeout of a passage. Links send keep-alives more often.
    Seconds max_idle{600.0};
    std::size_t max_passages = 10'000;
    /// Clients that have sent no request yet, in total and per source. Beyond that the oldest is dropped.
    std::size_t max_waiting = 1024;
    std::size_t max_waiting_per_source = 512;
  };

  /// Monotonic.
  struct Counters {
    std::uint64_t accepted = 0;
    std::uint64_t opened = 0;       ///< passages
    std::uint64_t refused = 0;      ///< no valid request, an unknown peer, or over a limit
    std::uint64_t unreachable = 0;  ///< failed dials to known peers
    std::uint64_t bytes = 0;        ///< forwarded
  };

  Relay(net::Scheduler& scheduler, std::unique_ptr<Transport> transport, const Config& config);
  Relay(const Relay&) = delete;
  Relay& operator=(const Relay&) = delete;
  ~Relay();

  /// As `Node::listen`. Not for `tls://` and `relay://`.
  [[nodiscard]] Result<Endpoint> listen(const Endpoint& at);
  /// Sets or replaces a peer's address. Errc::invalid_argument for an invalid id.
  [[nodiscard]] Result<void> set_peer(const std::string& peer_id, const Endpoint& at);
  /// Existing passages stay open.
  void forget_peer(const std::string& peer_id) { peers_.erase(peer_id); }

  [[nodiscard]] std::size_t passages() const noexcept { return passages_.size(); }
  [[nodiscard]] const Counters& counters() const noexcept { return counters_; }

 private:
  class Passage;

  void accept(std::unique_ptr<net::ByteStream> stream, const std::string& source);
  void end(std::uint64_t passage);

  net::Scheduler& scheduler_;
  std::unique_ptr<Transport> transport_;
  Config config_;
  Counters counters_;
  Handshakes waiting_;
  std::vector<char> buffer_;  ///< shared by all passages
  std::uint64_t last_number_ = 0;
  std::vector<Transport::Handle> listeners_;
  std::unordered_map<std::string, Endpoint> peers_;
  std::unordered_map<std::uint64_t, std::unique_ptr<Passage>> passages_;
};

}  // namespace peercore::node
