#pragma once

#include <cstdint>
#include <limits>
#include <map>
#include <memory>
#include <queue>
#include <random>
#include <set>
#include <string>
#include <vector>

#include "peercore/routing/forwarding.hpp"

namespace peercore::routing::sim {

/// What goes wrong, each as a chance between 0 and 1.
struct Trouble {
  double lost_requests = 0;  ///< the next hop never sees them
  double lost_answers = 0;   ///< it does, and its answer is lost
  double liars = 0;          ///< nodes that rewrite ttl, hops, path and sender of what they forward
  double handler_errors = 0;
  bool restarts = false;     ///< relays lose all they know, some of them for a while
  bool partitions = false;   ///< links go for a while
  bool few_retries = false;  ///< nodes have the default limit of three sends that a hop accepts
};

/// Nodes in virtual time, connected at random, that send each other messages over the shortest ways. Everything follows
/// from the seed.
class HopNetwork {
 public:
  static constexpr double kConfirmTimeout = 20;

  HopNetwork(std::uint64_t seed, std::size_t nodes, Trouble trouble);

  /// Sends a message between two nodes that are neither relays that restart nor liars.
  void send_one();
  void run_until(double seconds);

  struct Sent {
    std::size_t to = 0;
    int handled = 0;  ///< how often its destination's handler took it
    bool told = false;
    bool confirmed = false;
    std::string reason;
    double sent_at = 0;
    double told_at = 0;
  };
  [[nodiscard]] const std::map<std::string, Sent>& sent() const noexcept { return sent_; }
  [[nodiscard]] std::size_t left_in_queues() const;
  /// Times that a node took the same message for its next hop again, without a restart in between.
  [[nodiscard]] int loops() const noexcept { return loops_; }
  /// Most hops of any message that met no liar.
  [[nodiscard]] std::size_t longest_way() const noexcept { return longest_way_; }

 private:
  struct Node {
    std::string name;
    std::unique_ptr<Forwarding> core;
    std::vector<std::size_t> neighbours;
    std::set<std::string> forwarded;
    bool liar = false;
    bool steady = false;  // an end of messages: never restarts, never lies
    double away_until = 0;
    double wakes_at = std::numeric_limits<double>::infinity();
  };
  struct Event {
    double at;
    std::uint64_t order;
    std::size_t node;
    std::shared_ptr<std::vector<std::pair<std::string, HopResponse>>> answers;  // null: look at what is due
    std::size_t hop = 0;
    bool operator<(const Event& other) const noexcept { return at != other.at ? at > other.at : order > other.order; }
  };

  [[nodiscard]] Moment now() const noexcept;
  [[nodiscard]] std::size_t below(std::size_t limit) { return random_() % limit; }
  [[nodiscard]] bool chance(double share) { return std::uniform_real_distribution<>()(random_) < share; }
  [[nodiscard]] bool cut(std::size_t a, std::size_t b) const noexcept;
  void connect(std::size_t nodes);
  void give_routes(Node& node);
  void start(std::size_t node);
  void wake(std::size_t node, double at);
  void serve(std::size_t node);
  void send(std::size_t node, std::size_t hop);
  [[nodiscard]] HopResponse arrive(std::size_t from, std::size_t to, HopMessage message);
  void take_confirmations(Node& node);

  std::mt19937_64 random_;
  Trouble trouble_;
  std::vector<Node> nodes_;
  std::vector<std::vector<std::size_t>> next_;  // [destination][node] -> next hop
  std::priority_queue<Event> events_;
  std::map<std::string, Sent> sent_;
  double now_ = 0;
  std::uint64_t order_ = 0;
  int loops_ = 0;
  std::size_t longest_way_ = 0;
};

}  // namespace peercore::routing::sim
