#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <vector>

#include "peercore/base/clock.hpp"
#include "peercore/base/file_descriptor.hpp"
#include "peercore/base/result.hpp"
#include "peercore/dht/node.hpp"
#include "peercore/net/loop_driver.hpp"

namespace peercore::dht {

/// Runs a Node on a UDP socket: the only part of the DHT that touches the outside world. Loop thread only.
class Server final : private net::Poller::Handler, private net::TimerHeap::Handler {
 public:
  using OnOutcomes = std::function<void(std::vector<Outcome>)>;

  /// `socket` is bound, and of the family AF_INET6 if `config.ipv6`. `loop` outlives the server.
  Server(net::LoopDriver& loop, FileDescriptor socket, const Config& config, OnOutcomes on_outcomes);
  Server(const Server&) = delete;
  Server& operator=(const Server&) = delete;
  ~Server();

  /// Errors as Poller::add's.
  [[nodiscard]] Result<void> listen();
  void join(std::uint64_t ticket, const std::vector<Endpoint>& seeds);
  void start(Command command);
  [[nodiscard]] const Node& node() const noexcept { return node_; }

 private:
  struct Buffers;

  void on_ready(std::uint32_t events) override;
  void on_timer(net::Timer timer, std::uint64_t tag) override;
  void perform();
  [[nodiscard]] Time now() const noexcept { return {loop_.now(), SystemClock::coarse_wall()}; }

  net::LoopDriver& loop_;
  FileDescriptor socket_;
  bool ipv6_;
  Node node_;
  OnOutcomes on_outcomes_;
  std::unique_ptr<Buffers> buffers_;
  net::Timer timer_;
  Seconds timer_due_{0};
};

}  // namespace peercore::dht
