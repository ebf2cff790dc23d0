#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "peercore/crypto/link_handshake.hpp"
#include "peercore/net/scheduler.hpp"
#include "peercore/node/transport.hpp"

namespace peercore::node {

/// Finds out whether a peer responds at an address, and how fast, without disturbing its link: it exchanges the first
/// two messages of the handshake, which authenticate the peer, and hangs up.
///
/// Not thread-safe. Destroying it cancels it. What it is given by reference outlives it.
class Probe final : private net::ByteStream::Watcher, private net::TimerHeap::Handler {
 public:
  /// Called once, in a later loop iteration, with the round trip or nothing. May destroy the probe.
  using Done = std::function<void(std::optional<Seconds> round_trip)>;

  Probe(net::Scheduler& scheduler, Transport& transport, const crypto::LinkIdentity& identity,
        crypto::IdentityVerifier& verifier, Endpoint to, const std::string& peer_id, Seconds timeout, Done done);
  Probe(const Probe&) = delete;
  Probe& operator=(const Probe&) = delete;
  ~Probe();

  [[nodiscard]] const Endpoint& endpoint() const noexcept { return endpoint_; }

 private:
  void on_connected(Result<std::unique_ptr<net::ByteStream>> stream);
  void on_ready(bool hung_up) override;
  void on_timer(net::Timer /*timer*/, std::uint64_t /*tag*/) override { finish(std::nullopt); }
  /// False when the probe has failed.
  [[nodiscard]] bool exchange();
  void finish(std::optional<Seconds> round_trip);

  net::Scheduler& scheduler_;
  const Endpoint endpoint_;
  crypto::LinkHandshake handshake_;
  Done done_;
  net::Timer deadline_;
  Transport::Handle dial_;
  std::unique_ptr<net::ByteStream> stream_;
  std::string unsent_;
  Seconds connected_at_{0};
};

}  // namespace peercore::node
