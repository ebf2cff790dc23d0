#pragma once

#include <cstdint>

namespace peercore::node {

/// Totals over a node's connections; monotonic.
struct Counters {
  std::uint64_t accepted = 0;
  std::uint64_t dialled = 0;
  std::uint64_t dials_failed = 0;  ///< in connecting or in the handshake
  std::uint64_t opened = 0;
  std::uint64_t acquired = 0;        ///< times that a link went from idle to busy
  std::uint64_t reused = 0;          ///< of those, on a link that was used before
  std::uint64_t released = 0;        ///< times that a busy link became idle or ended
  std::uint64_t evicted = 0;         ///< links that this node ended after `Config::max_idle`
  std::uint64_t lost = 0;            ///< links that ended abruptly
  std::uint64_t left = 0;            ///< links that closed gracefully, idle ones included
  std::uint64_t refused = 0;         ///< peers beyond a limit
  std::uint64_t handshakes_cut = 0;  ///< dropped for newer handshakes
  std::uint64_t slowed = 0;          ///< times that a peer exceeded the message rate
  std::uint64_t gave_up = 0;         ///< times that `Config::give_up_after` expired
};

}  // namespace peercore::node
