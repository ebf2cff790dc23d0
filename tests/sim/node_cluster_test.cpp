// Clusters of 3 to 36 real nodes through random histories. A failure prints its seed; PEERCORE_SIM_SEED=<seed> runs it
// alone.

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cstdint>
#include <cstdlib>
#include <deque>
#include <functional>
#include <map>
#include <numeric>
#include <set>
#include <string>
#include <vector>

#include "sim/node_network.hpp"

namespace peercore::node::testing {
namespace {

using ::testing::IsEmpty;

enum class Fault : std::uint8_t { cut, partition, crash, restart };

/// Nodes that send numbered messages to their neighbours on a ring, in both directions.
class Cluster {
 public:
  struct Sent {
    std::size_t from;
    std::size_t to;
    Ticket ticket;
    std::size_t sender_life;
  };

  explicit Cluster(std::uint64_t seed) : network(seed) {
    network.max_delay = Seconds{0.002 * static_cast<double>(1 + below(40))};
    network.buffer_bytes = std::size_t{1} << (12 + below(6));
    for (std::size_t left = seed % 4 == 0 ? 12 + below(25) : 3 + below(5); left > 0; --left) {
      nodes.emplace_back(network, static_cast<std::uint8_t>(nodes.size() + 1));
    }
    life_starts.assign(nodes.size(), {0});
  }

  /// Every `step` a node sends a burst; now and then one of `faults` strikes. Ends with a healthy, idle network.
  void run(Seconds step, const std::vector<Fault>& faults) {
    for (int i = 0; i < 200; ++i) {
      const std::size_t from = below(nodes.size());
      const std::size_t to = (from + (below(2) == 0 ? 1 : nodes.size() - 1)) % nodes.size();
      for (std::size_t burst = 1 + below(4); burst > 0; --burst) {
        send(from, to);
      }
      network.run_for(below(2) == 0 ? step : network.max_delay / 2);
      if (below(8) == 0) {
        strike(faults[below(faults.size())], below(2) == 0 ? from : to);
      }
    }
    network.heal();
    network.run_for(Seconds{120});
  }

  /// The numbers that the node received in lives `first` to `last`, by sender.
  [[nodiscard]] std::map<std::size_t, std::vector<std::size_t>> received(std::size_t node, std::size_t first,
                                                                         std::size_t last) const {
    const std::vector<std::size_t>& starts = life_starts[node];
    const std::vector<std::string>& messages = nodes[node].messages;
    std::map<std::size_t, std::vector<std::size_t>> numbers;
    for (std::size_t i = starts[first]; i < (last + 1 < starts.size() ? starts[last + 1] : messages.size()); ++i) {
      const std::size_t number = std::stoul(messages[i]);
      EXPECT_EQ(sent.at(number).to, node);
      numbers[sent.at(number).from].push_back(number);
    }
    return numbers;
  }
  [[nodiscard]] std::map<std::size_t, std::vector<std::size_t>> received(std::size_t node) const {
    return received(node, 0, life_starts[node].size() - 1);
  }
  [[nodiscard]] std::uint64_t total(std::uint64_t Counters::* counter) const {
    std::uint64_t sum = 0;
    for (const SimNode& each : nodes) {
      sum += each.node->counters().*counter;
    }
    return sum;
  }

  Network network;
  std::deque<SimNode> nodes;
  std::vector<Sent> sent;                             ///< by message number
  std::vector<std::vector<std::size_t>> life_starts;  ///< for each node and life, its first index in `messages`

 private:
  std::size_t below(std::size_t limit) { return network.random() % limit; }

  void send(std::size_t from, std::size_t to) {
    nodes[from].add_peer(nodes[to]);
    std::string payload = std::to_string(sent.size()) + ' ';
    std::generate_n(std::back_inserter(payload), below(16) == 0 ? below(20'000) : below(100),
                    [this] { return static_cast<char>(network.random()); });
    sent.push_back({from, to, nodes[from].send(nodes[to].id, payload), life_starts[from].size()});
  }

  void strike(Fault fault, std::size_t index) {
    SimNode& victim = nodes[index];
    if (fault == Fault::cut) {
      network.cut(victim.address.host);
    } else if (fault == Fault::partition) {
      std::set<std::string> isolated;
      for (const SimNode& each : nodes) {
        if (below(2) == 0) {
          isolated.insert(each.address.host);
        }
      }
      network.heal();
      network.partition(isolated);
    } else {
      if (fault == Fault::restart) {
        victim.node->leave();
        EXPECT_TRUE(network.run_until([&] { return victim.node->quiet(); }, Seconds{62}));
      }
      victim.restart();
      life_starts[index].push_back(victim.messages.size());
    }
  }
};

void for_each_seed(const std::function<void(Cluster&)>& check) {
  std::vector<std::uint64_t> seeds(std::getenv("PEERCORE_SOAK") != nullptr ? 500 : 8);
  std::iota(seeds.begin(), seeds.end(), 0);
  if (const char* seed = std::getenv("PEERCORE_SIM_SEED")) {
    seeds = {std::strtoull(seed, nullptr, 10)};
  }
  for (const std::uint64_t seed : seeds) {
    SCOPED_TRACE("PEERCORE_SIM_SEED=" + std::to_string(seed));
    Cluster cluster(seed);
    check(cluster);
  }
}

bool is_strictly_increasing(const std::vector<std::size_t>& numbers) {
  return std::adjacent_find(numbers.begin(), numbers.end(), std::greater_equal<>()) == numbers.end();
}

// Each message is reported once, unless its sender crashed; one that is reported as delivered was received.
void expect_truthful_outcomes(const Cluster& cluster) {
  for (std::size_t number = 0; number < cluster.sent.size(); ++number) {
    const auto [from, to, ticket, life] = cluster.sent[number];
    const SimNode& sender = cluster.nodes[from];
    const auto delivered = std::ranges::count(sender.delivered, ticket);
    const auto outcomes = delivered + std::ranges::count(sender.failed, ticket, &std::pair<Ticket, Errc>::first);
    EXPECT_TRUE(outcomes == 1 || (outcomes == 0 && life < cluster.life_starts[from].size())) << "message " << number;
    const auto is_it = [prefix = std::to_string(number) + ' '](const std::string& text) {
      return text.starts_with(prefix);
    };
    EXPECT_TRUE(delivered == 0 || std::ranges::any_of(cluster.nodes[to].messages, is_it)) << "message " << number;
  }
}

TEST(NodeCluster, EveryMessageArrivesOnceAndInOrderThroughCutsAndShortPartitions) {
  for_each_seed([](Cluster& cluster) {
    cluster.run(Seconds{0.1}, {Fault::cut, Fault::partition});  // over before any node gives up
    std::vector<std::map<std::size_t, std::vector<std::size_t>>> expected(cluster.nodes.size());
    for (std::size_t number = 0; number < cluster.sent.size(); ++number) {
      expected[cluster.sent[number].to][cluster.sent[number].from].push_back(number);
    }
    for (std::size_t node = 0; node < cluster.nodes.size(); ++node) {
      EXPECT_EQ(cluster.received(node), expected[node]);
      EXPECT_THAT(cluster.nodes[node].failed, IsEmpty());
    }
    expect_truthful_outcomes(cluster);
    EXPECT_GT(cluster.total(&Counters::lost), 0U);
  });
}

TEST(NodeCluster, GracefulRestartsDuplicateNothing) {
  for_each_seed([](Cluster& cluster) {
    cluster.run(Seconds{0.1}, {Fault::restart});
    for (std::size_t node = 0; node < cluster.nodes.size(); ++node) {
      for (const auto& [from, numbers] : cluster.received(node)) {
        EXPECT_PRED1(is_strictly_increasing, numbers) << from << " to " << node;
      }
    }
    expect_truthful_outcomes(cluster);
  });
}

TEST(NodeCluster, CrashesAndLongPartitionsDuplicateNothingWithinALifeAndTheClusterRecovers) {
  for_each_seed([](Cluster& cluster) {
    cluster.run(Seconds{5}, {Fault::cut, Fault::partition, Fault::crash});
    for (std::size_t node = 0; node < cluster.nodes.size(); ++node) {
      for (std::size_t life = 0; life < cluster.life_starts[node].size(); ++life) {
        for (const auto& [from, numbers] : cluster.received(node, life, life)) {
          EXPECT_PRED1(is_strictly_increasing, numbers) << from << " to " << node;
        }
      }
    }
    expect_truthful_outcomes(cluster);
    for (std::size_t node = 0; node < cluster.nodes.size(); ++node) {
      SimNode& sender = cluster.nodes[node];
      sender.ask(sender.add_peer(cluster.nodes[(node + 1) % cluster.nodes.size()]).id, "there?");
      EXPECT_TRUE(cluster.network.run_until([&] { return !sender.answered.empty(); }, Seconds{5})) << "node " << node;
    }
  });
}

TEST(NodeCluster, ASeedRepeatsItsHistory) {
  const auto dials = [](std::uint64_t seed) {
    Cluster cluster(seed);
    cluster.run(Seconds{1}, {Fault::cut, Fault::partition, Fault::crash, Fault::restart});
    return cluster.network.dials;
  };
  const std::vector<Seconds> first = dials(1);
  EXPECT_TRUE(dials(1) == first);
  EXPECT_FALSE(dials(2) == first);
}

}  // namespace
}  // namespace peercore::node::testing
