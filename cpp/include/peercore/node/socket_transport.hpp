#pragma once

#include <string>

#include "peercore/net/dialer.hpp"
#include "peercore/node/config.hpp"
#include "peercore/node/transport.hpp"

namespace peercore::node {

/// tcp://, tls://, unix:// and relay:// on one loop, which outlives it. Errors as `net::Listener` and `net::Dial`.
class SocketTransport final : public Transport {
 public:
  explicit SocketTransport(net::LoopDriver& loop, const Config& config = {})
      : loop_(loop), shared_memory_(config.shared_memory), tls_certificate_(config.tls_certificate) {}

  [[nodiscard]] Result<Listening> listen(const Endpoint& at, Accepted accepted) override;
  [[nodiscard]] Handle dial(const Endpoint& to, const std::string& peer_id, Seconds deadline,
                            Connected connected) override;

 private:
  net::LoopDriver& loop_;
  net::Dialer dialer_{loop_, net::Resolver::shared()};
  bool shared_memory_;
  std::string tls_certificate_;
};

/// The key for per-source limits: an IPv4 address, the /64 of an IPv6 address, empty for a Unix socket.
[[nodiscard]] std::string source_of(const net::Address& address);

}  // namespace peercore::node
