#pragma once

#include <functional>
#include <memory>
#include <string>

#include "peercore/base/clock.hpp"
#include "peercore/base/result.hpp"
#include "peercore/net/byte_stream.hpp"
#include "peercore/node/endpoint.hpp"

namespace peercore::node {

/// How a node or relay gets byte streams. It is untrusted: the link over each stream authenticates, encrypts and
/// resumes. One transport may wrap others, to choose by scheme or to pace writes.
///
/// Not thread-safe. Outlives its handles and streams. Callbacks run in a later loop iteration and may drop the handle.
class Transport {
 public:
  /// Dropping it stops the listener or cancels the dial, and no callback follows. Streams stay open.
  using Handle = std::shared_ptr<void>;
  /// `source`: the key for per-source limits, such as the client's IP address; empty: no such limits apply.
  using Accepted = std::function<void(std::unique_ptr<net::ByteStream> stream, const std::string& source)>;
  using Connected = std::function<void(Result<std::unique_ptr<net::ByteStream>> stream)>;
  struct Listening {
    Endpoint endpoint;  ///< with the port that was chosen
    Handle handle;
  };

  Transport() = default;
  Transport(const Transport&) = delete;
  Transport& operator=(const Transport&) = delete;
  virtual ~Transport() = default;

  [[nodiscard]] virtual Result<Listening> listen(const Endpoint& at, Accepted accepted) = 0;
  /// Calls `connected` once, by `deadline` on the scheduler's clock. `peer_id` is for media that route by it, such as a
  /// relay; it is empty when any peer will do.
  [[nodiscard]] virtual Handle dial(const Endpoint& to, const std::string& peer_id, Seconds deadline,
                                    Connected connected) = 0;
};

}  // namespace peercore::node
