#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <random>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "node/test_nodes.hpp"
#include "peercore/net/scheduler.hpp"
#include "peercore/node/transport.hpp"

namespace peercore::node::testing {

struct VirtualClock : Clock {
  [[nodiscard]] Seconds monotonic() const noexcept override { return time; }
  [[nodiscard]] Seconds wall() const noexcept override { return time; }
  Seconds time{1000};
};

/// Hosts and the TCP-like streams between them, in memory and in virtual time. Everything follows from the seed.
class Network final : private VirtualClock, public net::Scheduler, private net::TimerHeap::Handler {
 public:
  explicit Network(std::uint64_t seed) : net::Scheduler(static_cast<const Clock&>(*this)), random(seed) {}

  [[nodiscard]] std::unique_ptr<Transport> transport(const std::string& host);

  /// Runs timers until `done()`. False when that takes more than `limit`, which has then passed.
  bool run_until(const std::function<bool()>& done, Seconds limit);
  void run_for(Seconds duration) {
    run_until([] { return false; }, duration);
  }

  /// Resets every stream of the host at both ends. Bytes in flight are lost.
  void cut(const std::string& host);
  /// Nothing passes between these hosts and the others, and neither side is told.
  void partition(std::set<std::string> hosts) { isolated_ = std::move(hosts); }
  /// What was held back arrives, as after TCP's retransmission.
  void heal();

  std::mt19937_64 random;
  Seconds min_delay{0.001};  ///< one way
  Seconds max_delay{0.001};
  std::map<std::string, Seconds> detours;              ///< by host: added to the delay of what it sends
  std::size_t buffer_bytes = std::size_t{256} << 10U;  ///< in flight or unread, in each direction
  std::vector<Seconds> dials;                          ///< when each began
  /// Flushed after every timer, as an event loop does after each iteration.
  std::vector<TestNode*> nodes;

 private:
  struct End;
  class Stream;
  class Host;

  void on_scheduled() override {}
  void on_timer(net::Timer timer, std::uint64_t tag) override;
  void at(Seconds when, std::function<void()> event);
  [[nodiscard]] Seconds delay();
  /// Runs `arrive` after a delay, and not before the hosts can reach each other.
  void transmit(const std::string& from, const std::string& to, std::function<void()> arrive);
  void notify(const std::shared_ptr<End>& end);
  [[nodiscard]] std::shared_ptr<End> open_end(const std::string& host);

  std::uint64_t last_event_ = 0;
  std::map<std::uint64_t, std::function<void()>> events_;
  std::set<std::string> isolated_;
  std::vector<std::function<void()>> held_;
  std::map<std::string, std::weak_ptr<Transport::Accepted>> listeners_;  ///< by endpoint
  std::vector<std::weak_ptr<End>> ends_;
};

/// A real Node on the network. It listens at `address`, again after `restart`.
class SimNode final : public TestNode {
 public:
  /// `number` selects the identity, and the host unless one is given.
  SimNode(Network& network, std::uint8_t number, const Config& config = {}, const std::string& host = {});
  SimNode(const SimNode&) = delete;
  SimNode& operator=(const SimNode&) = delete;
  ~SimNode() override { std::erase(network_.nodes, this); }

  /// As after a crash: a new process with the same identity and address.
  void restart(const Config& config = {}) {
    start(config);
    listen(address);
  }
  Peer& add_peer(const SimNode& other) { return *node->add_peer(other.id, other.address).value(); }
  bool allows(const std::string& peer_id) override { return peer_id != refused; }

  const std::string id;
  const Endpoint address;
  std::string refused;  ///< a peer id

 private:
  Network& network_;
};

}  // namespace peercore::node::testing
