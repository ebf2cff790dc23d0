#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>

#include "peercore/base/clock.hpp"
#include "peercore/base/result.hpp"
#include "peercore/crypto/secret.hpp"
#include "peercore/link/settings.hpp"

namespace peercore::node {

/// A node's settings.
struct Config {
  link::Settings link;

  /// Links only with nodes that have the same key; others get no response. Unset: only with nodes that have none.
  std::optional<crypto::Secret> network_key;

  /// Excludes the handshake, which has `link.handshake_timeout`. v1.2's connection_timeout.
  Seconds connect_timeout{10.0};
  /// A link without messages for this long is closed. v1.2's max_idle_time.
  Seconds max_idle{300.0};
  /// Includes links that are replacing another. v1.2's max_connections_per_peer.
  std::size_t max_connections_per_peer = 3;

  /// Messages for an unreachable peer fail after this.
  Seconds give_up_after{30.0};
  /// The exponential back-off between dials, before a jitter factor of 0.5 to 1.
  Seconds first_redial{0.05};
  Seconds max_redial{1.0};

  /// Pending handshakes, in total and per source (IPv6: per /64). Beyond that the oldest is dropped, so that stalled
  /// clients cannot lock others out.
  std::size_t max_handshakes = 1024;
  std::size_t max_handshakes_per_source = 512;
  /// The peer table's size; the peer absent longest is evicted. If none can be, only added or dialled peers are
  /// admitted.
  std::size_t max_peers = 10'000;
  /// Incoming links per source (IPv6: per /64).
  std::size_t max_links_per_source = 5'000;
  /// Messages per second from one peer, with a burst of one second. Enforced by backpressure, not by dropping. 0: none.
  double max_message_rate = 0;

  /// The observer handles messages in a later loop iteration and then calls `Node::flush`. Acknowledgements wait for
  /// that, so a crash in between loses nothing that the sender considers delivered.
  bool defers_acks = false;

  /// For SocketTransport: loopback links use a Unix socket and shared memory if the peer allows it too.
  bool shared_memory = true;

  /// For SocketTransport: the PEM certificate and key of `tls://` listeners; empty: an ephemeral self-signed one.
  std::string tls_certificate;

  /// Seeds the redial jitter and the request numbers, so that a simulation repeats. Unset: random. Keys never use it.
  std::optional<std::uint64_t> seed;

  /// Errc::invalid_config naming the field.
  [[nodiscard]] Result<void> validate() const;
};

}  // namespace peercore::node
