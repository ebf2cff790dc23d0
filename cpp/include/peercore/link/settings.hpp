#pragma once

#include <cstddef>
#include <cstdint>

#include "peercore/bandwidth/pacer.hpp"
#include "peercore/base/clock.hpp"
#include "peercore/base/result.hpp"

namespace peercore::link {

/// The settings of a node's links. The two sides may differ.
struct Settings {
  /// The send queue's limit for each session and priority. An empty queue accepts any message.
  std::size_t max_queue_bytes = std::size_t{64} << 20U;
  /// Whether senders wait for room in a full queue. The messages of those that cannot are compressed as they join a
  /// backlog, and not as they leave, so that more of them fit.
  bool senders_wait = true;
  /// The limit on partly received large messages, over all peers. Beyond it, senders wait.
  std::size_t max_unfinished_bytes = std::size_t{256} << 20U;
  /// The flow-control window of each lane.
  std::size_t window_bytes = std::size_t{1} << 20U;

  /// Bytes a second, over all links.
  double max_bandwidth = bandwidth::kUnlimited;

  /// Payloads from this size on are compressed where that pays. 0: none.
  std::size_t compress_from = 512;
  /// Small messages to one peer are compressed against each other, which lets their lengths betray secrets (CRIME).
  bool shared_compression = false;

  /// The maximum delay of an acknowledgement.
  Seconds acknowledge_within{0.005};
  /// From the first byte to the peer's hello. v1.2's connection_timeout.
  Seconds handshake_timeout{10.0};
  /// Silence after which a ping is sent. v1.2's keep_alive_interval.
  Seconds keep_alive{30.0};
  /// The timeout of that ping.
  Seconds answer_within{10.0};
  /// The grace period of `Link::leave`.
  Seconds leave_within{60.0};

  /// A direction gets a new key after any of these.
  std::uint64_t rekey_bytes = std::uint64_t{1} << 30U;
  std::uint64_t rekey_records = std::uint64_t{1} << 24U;
  Seconds rekey_after{3600.0};

  /// Errc::invalid_config naming the field.
  [[nodiscard]] Result<void> validate() const;
};

}  // namespace peercore::link
