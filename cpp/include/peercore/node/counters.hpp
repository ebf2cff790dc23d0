#pragma once

#include <cstdint>

namespace peercore::node {

/// What a node's connections have gone through. Only grows.
struct Counters {
  std::uint64_t accepted = 0;
  std::uint64_t dialled = 0;
  std::uint64_t dials_failed = 0;  ///< no connection, or no link over it
  std::uint64_t opened = 0;
  std::uint64_t acquired = 0;        ///< times that a link came into use: an acknowledgement or an answer is awaited
  std::uint64_t reused = 0;          ///< of those, the times that it had been in use before
  std::uint64_t released = 0;        ///< times that it was through with that, or ended
  std::uint64_t evicted = 0;         ///< links that this node ended after `Config::max_idle`
  std::uint64_t lost = 0;            ///< links that ended without a farewell
  std::uint64_t left = 0;            ///< links that ended in good order, idle ones among them
  std::uint64_t refused = 0;         ///< peers beyond a limit
  std::uint64_t handshakes_cut = 0;  ///< that had to make room for others
  std::uint64_t slowed = 0;          ///< times that a peer was made to wait for sending too much
  std::uint64_t gave_up = 0;         ///< times that a peer was not there for `Config::give_up_after`
};

}  // namespace peercore::node
