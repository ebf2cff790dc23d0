// The quick form of benchmarks/cpp/dht_simulation.cpp. With PEERCORE_SOAK it has 2,000 nodes.

#include <gtest/gtest.h>

#include <cstdlib>

#include "dht/network.hpp"

namespace peercore::dht::testing {
namespace {

TEST(Churn, ValuesAreFoundWithAThirdOfTheNodesGoneAndATenthOfTheDatagramsLost) {
  const std::size_t nodes = std::getenv("PEERCORE_SOAK") != nullptr ? 2000 : 120;
  Network network(1);
  network.tamper = [&](std::size_t, Datagram& datagram) {
    if (network.random() % 10 == 0) {
      datagram.bytes.clear();
    }
  };
  network.grow_to(nodes);
  network.run(Seconds(10));
  const Sample sample{100};
  sample.store(network);
  for (std::size_t gone = 0; gone < nodes / 3; ++gone) {
    network.kill(network.any_alive());
  }
  const std::vector<unsigned> hops = sample.fetch(network);
  ASSERT_EQ(hops.size(), sample.count);
  EXPECT_LE(*std::max_element(hops.begin(), hops.end()), 4U);
}

}  // namespace
}  // namespace peercore::dht::testing
