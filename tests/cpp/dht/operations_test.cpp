#include "peercore/dht/node.hpp"

#include <gtest/gtest.h>

#include "dht/network.hpp"

namespace peercore::dht::testing {
namespace {

TEST(Operations, ALaterValueReplacesTheEarlierEverywhere) {
  Network network(1);
  network.grow_to(40);
  EXPECT_FALSE(network.act(0, Action::get, {}).ok);
  for (std::size_t writer = 0; writer < 5; ++writer) {
    EXPECT_TRUE(network.act(writer, Action::set, {}, text(std::to_string(writer))).ok);
  }
  for (std::size_t reader = 0; reader < network.size(); ++reader) {
    EXPECT_EQ(network.act(reader, Action::get, {}).value, text("4"));
  }
}

TEST(Operations, ValuesAreHandedOverToJoiners) {
  Network network(1);
  network.start({});
  Sample{1200}.store(network);  // so many that a holder passes over hundreds in a row
  network.grow_to(7);
  network.run(Seconds(30));
  for (std::size_t index = 0; index < network.size(); ++index) {
    EXPECT_EQ(network.node(index).values().size(), 1200U);
  }
}

TEST(Operations, ValuesReachTheClosestOfManyThatJoinAtOnce) {
  Network network(1);
  network.start({});
  Sample{100}.store(network);
  for (int i = 0; i < 100; ++i) {
    network.start({Network::endpoint(0)});
  }
  network.run(Seconds(5));
  network.kill(0);
  EXPECT_EQ(Sample{100}.fetch(network).size(), 100U);
}

TEST(Operations, RepublishingRestoresTheCopies) {
  Network network(1);
  network.grow_to(36);
  network.act(0, Action::set, {}, text("v"));
  for (const std::size_t holder : network.holders({})) {
    if (network.holders({}).size() > 8) {
      network.kill(holder);
    }
  }
  network.run(Node::kRefreshInterval * 1.3);
  EXPECT_GE(network.holders({}).size(), kReplicas);
}

TEST(Operations, OneHonestHolderIsEnough) {
  Network network(1);
  network.grow_to(40);
  const std::string older = sign_record(key_pair(1), 1, kEpoch + 999, "old");
  const std::string newer = sign_record(key_pair(1), 2, kEpoch + 999, "new");
  const Id key = key_in(newer);
  ASSERT_TRUE(network.act(0, Action::publish, key, newer).ok);
  const std::vector<std::size_t> holders = network.holders(key);
  std::size_t reader = 0;
  while (std::count(holders.begin(), holders.end(), reader) > 0) {
    ++reader;
  }
  const std::array lies{older, text("junk"), sign_record(key_pair(2), 9, kEpoch + 999, "foreign")};
  for (const std::size_t honest : std::span(holders).subspan(1)) {
    network.tamper = [&](std::size_t from, Datagram& datagram) {
      const auto message = parse_datagram(datagram.bytes);
      if (const auto* response = std::get_if<Response>(&message);
          response && !response->value.empty() && from != honest) {
        datagram.bytes = write_value(response->token, lies[from % lies.size()]);
      }
    };
    EXPECT_EQ(network.act(reader, Action::collect, key).value, newer) << honest;
  }
}

TEST(Operations, ADeadNodeDelaysOnlyTheFirstLookup) {
  Network network(1);
  network.grow_to(10);
  network.kill(5);
  network.act(0, Action::get, {});
  const Seconds before = network.now().monotonic;
  network.act(0, Action::get, {});
  EXPECT_LT(network.now().monotonic - before, Calls::kStageTimes[0]);
}

}  // namespace
}  // namespace peercore::dht::testing
