#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cstdint>
#include <functional>
#include <random>
#include <set>
#include <string>
#include <vector>

#include "sim/node_network.hpp"

namespace peercore::node::testing {
namespace {

/// `right` listens on a host of its own for each address, so that each can fail alone.
class NodeAddressesTest : public ::testing::TestWithParam<int> {
 protected:
  Endpoint address(const std::string& scheme, const std::string& host) {
    Endpoint at{host, 1, {}};
    at.url = scheme + "://" + host;
    return right.listen(at);
  }
  void add(const std::vector<Endpoint>& addresses) { ASSERT_TRUE(left.node->add_peer(right.id, addresses)); }
  [[nodiscard]] bool uses(const Endpoint& address) const {
    const Peer& peer = *left.node->find(right.id);
    return peer.connection != nullptr && peer.route.endpoint == address;
  }
  /// Sends both addresses, 20 times a second, for at most `limit` seconds. Returns whether `done()` came about.
  bool traffic_until(const std::function<bool()>& done, double limit) {
    for (const Seconds end = network.now() + Seconds{limit}; network.now() < end && !done();) {
      asked.push_back(std::to_string(asked.size()));
      left.ask(right.id, asked.back(), Seconds{100});
      if (right.node->find(left.id) != nullptr) {
        told.push_back(std::to_string(told.size()));
        right.send(left.id, told.back());
      }
      network.run_for(Seconds{0.05});
    }
    return done();
  }
  bool moves_to(const Endpoint& address, double limit) {
    return traffic_until([&] { return uses(address); }, limit);
  }
  void traffic_for(double seconds) {
    traffic_until([] { return false; }, seconds);
  }
  void TearDown() override {
    network.run_for(Seconds{20});
    EXPECT_EQ(right.messages, asked);
    EXPECT_EQ(left.messages, told);
    EXPECT_EQ(left.answered.size(), asked.size());
  }

  Network network{static_cast<std::uint64_t>(GetParam())};
  // Either may lead the choice of the link.
  SimNode left{network, static_cast<std::uint8_t>(1 + GetParam() % 2)};
  SimNode right{network, static_cast<std::uint8_t>(2 - GetParam() % 2)};
  std::vector<std::string> asked;
  std::vector<std::string> told;
};

TEST_P(NodeAddressesTest, GoesDownTheRanksAsAddressesFallSilentAndUpAsTheyReturn) {
  std::vector<Endpoint> addresses;
  for (const char* scheme : {"memory", "pipe", "tcp", "ws", "nats", "relay"}) {
    addresses.push_back(address(scheme, scheme));
  }
  std::vector<Endpoint> shuffled = addresses;
  std::shuffle(shuffled.begin(), shuffled.end(), network.random);
  add(shuffled);
  std::set<std::string> silent;
  for (const Endpoint& each : addresses) {
    EXPECT_TRUE(moves_to(each, 7)) << each.text();
    if (each != addresses.back()) {
      silent.insert(each.host);
      network.partition(silent);
    }
  }
  for (std::size_t i = addresses.size() - 1; i-- > 0;) {
    traffic_for(40);
    silent.erase(addresses[i].host);
    network.partition(silent);
    EXPECT_TRUE(moves_to(addresses[i], 21)) << addresses[i].text();
  }
}

TEST_P(NodeAddressesTest, ASilentBestAddressDelaysTheFirstMessageByAFractionOfASecond) {
  const Endpoint relay = address("relay", "far");
  add({address("tcp", "dead"), relay});
  network.partition({"dead"});
  EXPECT_TRUE(moves_to(relay, 0.4));
}

TEST_P(NodeAddressesTest, ARelayThatReturnsIsFoundWhileADialToASilentAddressHangs) {
  Endpoint relay{"far", 1, {}};
  relay.url = "relay://far";
  add({address("tcp", "dead"), relay});
  network.partition({"dead"});
  traffic_for(0.1);
  left.node->dial(relay, right.id, nullptr);  // as the membership does, to learn whether the peer has ended
  traffic_for(1);
  right.listen(relay);
  EXPECT_TRUE(moves_to(relay, 2.5));
}

TEST_P(NodeAddressesTest, ALostAddressIsLeftAtOnce) {
  const Endpoint direct = address("tcp", "near");
  const Endpoint relay = address("relay", "far");
  add({direct, relay});
  traffic_for(1);
  network.cut("near");
  EXPECT_TRUE(moves_to(relay, 0.1));
  EXPECT_TRUE(moves_to(direct, 3));
}

TEST_P(NodeAddressesTest, PrefersTheLowerRoundTripAndThenStays) {
  network.max_delay = Seconds{0.002};
  network.detours = {{"slow", Seconds{0.03}}};
  const std::vector<Endpoint> addresses{address("tcp", "slow"), address("tls", "fast"), address("tcp", "alike")};
  add(addresses);
  traffic_for(1);
  EXPECT_TRUE(uses(addresses[1]) || uses(addresses[2]));
  const std::uint64_t opened = left.node->counters().opened;
  traffic_for(120);
  EXPECT_EQ(left.node->counters().opened, opened);
  network.detours = {{"fast", Seconds{0.03}}, {"alike", Seconds{0.03}}};
  EXPECT_TRUE(moves_to(addresses[0], 30));
}

TEST_P(NodeAddressesTest, HintsNeitherPrecedeAnAddedAddressNorDisplaceOneThatWorks) {
  const Endpoint added = address("ws", "added");
  const Endpoint hinted = address("tcp", "hinted");
  add({added});
  Peer& peer = *left.node->find(right.id);
  left.node->learn(peer, AddressBook::Origin::hint, {hinted});
  traffic_for(30);
  EXPECT_TRUE(uses(added));
  network.partition({"added"});
  EXPECT_TRUE(moves_to(hinted, 5));
  left.node->learn(peer, AddressBook::Origin::hint, {{"false", 1, {}}});
  network.cut("hinted");
  traffic_for(5);
  EXPECT_TRUE(uses(hinted));
}

TEST_P(NodeAddressesTest, ALinkWithoutAnAlternativeIsLeftAlone) {
  add({address("tcp", "only")});
  traffic_for(1);
  const std::uint64_t bytes = left.node->link_context().counters().bytes_sent;
  network.run_for(Seconds{20});
  EXPECT_EQ(left.node->link_context().counters().bytes_sent, bytes);
  EXPECT_EQ(network.dials.size(), 1U);
}

TEST_P(NodeAddressesTest, AnIdleLinkIsRarelyPingedAndMovesOnceItIsUsed) {
  const Endpoint relay = address("relay", "far");
  add({address("tcp", "near"), relay});
  traffic_for(1);
  network.run_for(Seconds{5});
  const std::uint64_t before = left.node->link_context().counters().records_sent;
  network.run_for(Seconds{60});
  EXPECT_LE(left.node->link_context().counters().records_sent, before + 6);
  network.partition({"near"});
  EXPECT_TRUE(moves_to(relay, 4));
}

TEST_P(NodeAddressesTest, ABusyLinkMovesThoughOnlyThePeerSends) {
  const Endpoint relay = address("relay", "far");
  add({address("tcp", "near"), relay});
  traffic_for(1);
  for (int count = 0; count < 200; ++count) {
    right.send(left.id, told.emplace_back("news"));
    network.run_for(Seconds{0.05});
  }
  network.partition({"near"});
  EXPECT_TRUE(network.run_until([&] { return uses(relay); }, Seconds{4.5}));
}

TEST_P(NodeAddressesTest, AReleasedLinkStaysClosedUntilSomethingIsSent) {
  add({right.address});
  for (const auto& [one, other] : {std::pair(&left, &right), std::pair(&right, &left)}) {
    traffic_for(1);
    const std::size_t dials = network.dials.size();
    EXPECT_TRUE(one->node->release(*one->node->find(other->id)));
    one->node->flush();
    network.run_for(Config().give_up_after);
    EXPECT_EQ(left.node->connections() + left.node->counters().lost, 0U);
    EXPECT_EQ(network.dials.size(), dials);
  }
}

TEST_P(NodeAddressesTest, ARequestThatCrossesAReleaseGetsItsResponse) {
  add({right.address});
  traffic_for(1);
  left.ask(right.id, asked.emplace_back("crossing"));
  EXPECT_FALSE(left.node->release(*left.node->find(right.id)));
  EXPECT_TRUE(right.node->release(*right.node->find(left.id)));
}

TEST_P(NodeAddressesTest, LosesNothingWhileAddressesComeAndGoAtRandom) {
  network.max_delay = Seconds{0.04};
  const std::vector<Endpoint> addresses{address("tcp", "a"), address("tcp", "b"), address("ws", "c"),
                                        address("relay", "d")};
  add(addresses);
  for (int round = 0; round < 60; ++round) {
    const auto any = [&] { return addresses[network.random() % addresses.size()].host; };
    network.heal();
    network.partition({any(), any(), any()});
    network.cut(any());
    traffic_for(std::uniform_real_distribution(0.0, 6.0)(network.random));
  }
  network.heal();
  EXPECT_TRUE(traffic_until([&] { return uses(addresses[0]) || uses(addresses[1]); }, 30));
}

INSTANTIATE_TEST_SUITE_P(Seeds, NodeAddressesTest, ::testing::Range(0, 6));

}  // namespace
}  // namespace peercore::node::testing
