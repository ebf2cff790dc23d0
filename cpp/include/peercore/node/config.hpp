#pragma once

#include <cstddef>
#include <string>

#include "peercore/base/clock.hpp"
#include "peercore/base/result.hpp"
#include "peercore/link/settings.hpp"

namespace peercore::node {

/// How a node treats its connections.
struct Config {
  link::Settings link;

  /// To connect to an address; the handshake has `link.handshake_timeout` after that. v1.2's connection_timeout.
  Seconds connect_timeout{10.0};
  /// A link over which no message went for this long is ended. v1.2's max_idle_time.
  Seconds max_idle{300.0};
  /// Links of one peer at a time, those that take over from another included. v1.2's max_connections_per_peer.
  std::size_t max_connections_per_peer = 3;

  /// What waits for a peer that cannot be reached is given up after this.
  Seconds give_up_after{30.0};
  /// Wait before dialling again: the first time, and the longest. A peer that is back is found within the latter.
  Seconds first_redial{0.05};
  Seconds longest_redial{1.0};

  /// Connections that may be in their handshake: all, and of one address (IPv6: of one network of 64 bits). Beyond that
  /// the oldest has to go, so that who never finishes keeps nobody out.
  std::size_t max_handshakes = 1024;
  std::size_t max_handshakes_per_source = 512;
  /// Peers that are remembered. Whoever has been away longest is forgotten first; while all are there nobody new is let
  /// in but whom this node knows by address, or dials.
  std::size_t max_peers = 10'000;
  /// Links that others may have made from one address (IPv6: from one network of 64 bits).
  std::size_t max_links_per_source = 5'000;
  /// Messages a second that one peer may send in the long run, a second's worth at once. Who sends more is made to wait
  /// (`link::Session::hold`); nothing is dropped. 0: no limit.
  double max_message_rate = 0;

  /// The observer acts upon messages after the turn that brought them, and calls `Node::flush` then. Nothing is
  /// acknowledged before: a process that dies in between has lost nothing that a peer takes for delivered.
  bool acts_later = false;

  /// Links to a loopback address go over a Unix socket and shared memory if the other side allows it too; else TCP.
  bool shared_memory = true;

  /// PEM file with the certificate and key that `tls://` listeners show; empty: one made for the occasion.
  std::string tls_certificate;

  /// Errc::invalid_config naming the field.
  [[nodiscard]] Result<void> validate() const;
};

}  // namespace peercore::node
