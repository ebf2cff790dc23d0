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

/// `right` listens on a host of its own for each way, so that each can fail alone.
class NodeWaysTest : public ::testing::TestWithParam<int> {
 protected:
  Endpoint way(const std::string& scheme, const std::string& host) {
    Endpoint at{host, 1, {}};
    at.url = scheme + "://" + host;
    return right.listen(at);
  }
  void add(const std::vector<Endpoint>& ways) { ASSERT_TRUE(left.node->add_peer(right.id, ways)); }
  [[nodiscard]] bool uses(const Endpoint& way) const {
    const Peer& peer = *left.node->find(right.id);
    return peer.connection != nullptr && peer.route.endpoint == way;
  }
  /// Sends both ways, 20 times a second, for at most `limit` seconds. Returns whether `done()` came about.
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
  bool moves_to(const Endpoint& way, double limit) {
    return traffic_until([&] { return uses(way); }, limit);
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

TEST_P(NodeWaysTest, GoesDownTheRanksAsWaysFallSilentAndUpAsTheyReturn) {
  std::vector<Endpoint> ways;
  for (const char* scheme : {"memory", "pipe", "tcp", "ws", "nats", "relay"}) {
    ways.push_back(way(scheme, scheme));
  }
  std::vector<Endpoint> shuffled = ways;
  std::shuffle(shuffled.begin(), shuffled.end(), network.random);
  add(shuffled);
  std::set<std::string> silent;
  for (const Endpoint& each : ways) {
    EXPECT_TRUE(moves_to(each, 7)) << each.text();
    if (each != ways.back()) {
      silent.insert(each.host);
      network.partition(silent);
    }
  }
  for (std::size_t i = ways.size() - 1; i-- > 0;) {
    traffic_for(40);
    silent.erase(ways[i].host);
    network.partition(silent);
    EXPECT_TRUE(moves_to(ways[i], 21)) << ways[i].text();
  }
}

TEST_P(NodeWaysTest, ASilentBestWayDelaysTheFirstMessageByAFractionOfASecond) {
  const Endpoint relay = way("relay", "far");
  add({way("tcp", "dead"), relay});
  network.partition({"dead"});
  EXPECT_TRUE(moves_to(relay, 0.4));
}

TEST_P(NodeWaysTest, ALostWayIsLeftAtOnce) {
  const Endpoint direct = way("tcp", "near");
  const Endpoint relay = way("relay", "far");
  add({direct, relay});
  traffic_for(1);
  network.cut("near");
  EXPECT_TRUE(moves_to(relay, 0.1));
  EXPECT_TRUE(moves_to(direct, 3));
}

TEST_P(NodeWaysTest, PrefersTheLowerRoundTripAndThenStays) {
  network.max_delay = Seconds{0.002};
  network.detours = {{"slow", Seconds{0.03}}};
  const std::vector<Endpoint> ways{way("tcp", "slow"), way("tls", "fast"), way("tcp", "alike")};
  add(ways);
  traffic_for(1);
  EXPECT_TRUE(uses(ways[1]) || uses(ways[2]));
  const std::uint64_t opened = left.node->counters().opened;
  traffic_for(120);
  EXPECT_EQ(left.node->counters().opened, opened);
  network.detours = {{"fast", Seconds{0.03}}, {"alike", Seconds{0.03}}};
  EXPECT_TRUE(moves_to(ways[0], 30));
}

TEST_P(NodeWaysTest, HintsNeitherPrecedeAnAddedAddressNorDisplaceOneThatWorks) {
  const Endpoint added = way("ws", "added");
  const Endpoint hinted = way("tcp", "hinted");
  add({added});
  Peer& peer = *left.node->find(right.id);
  left.node->learn(peer, Ways::Origin::hint, {hinted});
  traffic_for(30);
  EXPECT_TRUE(uses(added));
  network.partition({"added"});
  EXPECT_TRUE(moves_to(hinted, 5));
  left.node->learn(peer, Ways::Origin::hint, {{"false", 1, {}}});
  network.cut("hinted");
  traffic_for(5);
  EXPECT_TRUE(uses(hinted));
}

TEST_P(NodeWaysTest, ALinkWithoutAnAlternativeIsLeftAlone) {
  add({way("tcp", "only")});
  traffic_for(1);
  const std::uint64_t bytes = left.node->link_context().counters().bytes_sent;
  network.run_for(Seconds{20});
  EXPECT_EQ(left.node->link_context().counters().bytes_sent, bytes);
  EXPECT_EQ(network.dials.size(), 1U);
}

TEST_P(NodeWaysTest, AnIdleLinkIsRarelyPingedAndMovesOnceItIsUsed) {
  const Endpoint relay = way("relay", "far");
  add({way("tcp", "near"), relay});
  traffic_for(1);
  network.run_for(Seconds{5});
  const std::uint64_t before = left.node->link_context().counters().records_sent;
  network.run_for(Seconds{60});
  EXPECT_LE(left.node->link_context().counters().records_sent, before + 6);
  network.partition({"near"});
  EXPECT_TRUE(moves_to(relay, 4));
}

TEST_P(NodeWaysTest, ABusyLinkMovesThoughOnlyThePeerSends) {
  const Endpoint relay = way("relay", "far");
  add({way("tcp", "near"), relay});
  traffic_for(1);
  for (int count = 0; count < 200; ++count) {
    right.send(left.id, told.emplace_back("news"));
    network.run_for(Seconds{0.05});
  }
  network.partition({"near"});
  EXPECT_TRUE(network.run_until([&] { return uses(relay); }, Seconds{4.5}));
}

TEST_P(NodeWaysTest, AReleasedLinkStaysClosedUntilSomethingIsSent) {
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

TEST_P(NodeWaysTest, ARequestThatCrossesAReleaseGetsItsResponse) {
  add({right.address});
  traffic_for(1);
  left.ask(right.id, asked.emplace_back("crossing"));
  EXPECT_FALSE(left.node->release(*left.node->find(right.id)));
  EXPECT_TRUE(right.node->release(*right.node->find(left.id)));
}

TEST_P(NodeWaysTest, LosesNothingWhileWaysComeAndGoAtRandom) {
  network.max_delay = Seconds{0.04};
  const std::vector<Endpoint> ways{way("tcp", "a"), way("tcp", "b"), way("ws", "c"), way("relay", "d")};
  add(ways);
  for (int round = 0; round < 60; ++round) {
    const auto any = [&] { return ways[network.random() % ways.size()].host; };
    network.heal();
    network.partition({any(), any(), any()});
    network.cut(any());
    traffic_for(std::uniform_real_distribution(0.0, 6.0)(network.random));
  }
  network.heal();
  EXPECT_TRUE(traffic_until([&] { return uses(ways[0]) || uses(ways[1]); }, 30));
}

INSTANTIATE_TEST_SUITE_P(Seeds, NodeWaysTest, ::testing::Range(0, 6));

}  // namespace
}  // namespace peercore::node::testing
