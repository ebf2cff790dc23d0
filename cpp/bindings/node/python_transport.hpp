#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <unordered_map>
#include <utility>

#include "base/loop_io.hpp"
#include "peercore/node/socket_transport.hpp"

namespace peercore::bindings {

/// The native schemes, and beside them those that `peercore.transports` dials in Python, which also times those dials.
///
/// Thread safety: the GIL, on the loop's thread.
class PythonTransport final : public node::Transport {
 public:
  /// Asks Python to dial, in a later loop iteration, and to call `finish_dial` with the number.
  using Request = std::function<void(std::uint64_t number, const std::string& address, const std::string& peer_id)>;

  PythonTransport(net::LoopDriver& loop, const node::Config& config, Request request)
      : sockets_(loop, config), request_(std::move(request)) {}

  [[nodiscard]] Result<Listening> listen(const node::Endpoint& at, Accepted accepted) override {
    return sockets_.listen(at, std::move(accepted));
  }
  [[nodiscard]] Handle dial(const node::Endpoint& to, const std::string& peer_id, Seconds deadline,
                            Connected connected) override;
  /// Closes the stream if the dial was cancelled.
  void finish_dial(std::uint64_t number, Result<std::unique_ptr<net::ByteStream>> stream);

 private:
  node::SocketTransport sockets_;
  Request request_;
  std::uint64_t last_number_ = 0;
  std::unordered_map<std::uint64_t, std::weak_ptr<Connected>> dials_;
};

}  // namespace peercore::bindings
