// `dht_simulation NODES VALUES`: real DHT nodes in virtual time, of which 30 % vanish at once. Prints JSON.

#include <malloc.h>

#include <cstdio>
#include <numeric>
#include <span>
#include <string>

#include "dht/network.hpp"

int main(int argc, char** argv) {
  using peercore::dht::testing::Network;
  using peercore::dht::testing::Sample;
  const std::span arguments(argv, static_cast<std::size_t>(argc));
  if (arguments.size() != 3) {
    std::fputs("usage: dht_simulation NODES VALUES\n", stderr);
    return 2;
  }
  const std::size_t nodes = std::stoul(arguments[1]);
  const Sample sample{std::stoul(arguments[2])};
  const auto each = [](std::size_t total, std::size_t count) {
    return static_cast<double>(total) / static_cast<double>(count);
  };

  Network network(1);
  const std::size_t heap = ::mallinfo2().uordblks;
  network.grow_to(nodes);
  const double memory = each(::mallinfo2().uordblks - heap, nodes), joining = each(network.bytes_sent, nodes);
  sample.store(network);
  const std::vector<unsigned> hops = sample.fetch(network);
  for (std::size_t gone = 0; gone < nodes * 3 / 10; ++gone) {
    network.kill(network.any_alive());
  }
  std::printf(R"({"memory": %f, "joining": %f, "hops": %f, "found": %f})"
              "\n",
              memory, joining, each(std::accumulate(hops.begin(), hops.end(), 0U), hops.size()),
              each(sample.fetch(network).size(), sample.count));
}
