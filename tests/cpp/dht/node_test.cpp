#include "peercore/dht/node.hpp"

#include <gtest/gtest.h>

#include "dht/network.hpp"

namespace peercore::dht::testing {
namespace {

TEST(DhtNode, AStrangerGetsThreeTimesItsBytesUntilItAnswers) {
  Network network(1);
  network.grow_to(30);
  Node& node = network.node(0);
  const Endpoint stranger = Network::endpoint(99);
  const std::string request = write_request({{7}, Method::find_node, {9}, {}, {}});
  node.on_datagram(stranger, request, network.now());
  const std::vector<Datagram> first = std::exchange(node.outgoing(), {});
  ASSERT_EQ(first.size(), 1U);
  EXPECT_LE(first[0].bytes.size(), 3 * request.size());

  const Token token = std::get<Request>(parse_datagram(first[0].bytes)).token;
  node.on_datagram(stranger, write_id({}, {9}), network.now());
  node.on_datagram(Network::endpoint(98), write_id(token, {9}), network.now());
  EXPECT_TRUE(node.outgoing().empty());
  EXPECT_FALSE(node.table().id_at(stranger));

  node.on_datagram(stranger, write_id(token, {9}), network.now());
  EXPECT_EQ(std::get<Response>(parse_datagram(node.outgoing().at(0).bytes)).contacts.size(), kReplicas);
  EXPECT_EQ(node.table().id_at(stranger), Id{9});
}

// Makes `contact` known to the node, by answering the ping that its first request causes.
void introduce(Node& node, const Contact& contact, Time now, std::optional<Seconds> clock = {}) {
  node.on_datagram(contact.endpoint, write_request({{7}, Method::ping, contact.id, {}, {}}), now);
  const Token token = std::get<Request>(parse_datagram(node.outgoing().at(0).bytes)).token;
  node.on_datagram(contact.endpoint, write_id(token, contact.id, clock), now);
  node.outgoing().clear();
}

TEST(DhtNode, OnlyAnAskerWithBothIpVersionsGetsContactsOfBoth) {
  Node node({}, {});
  const Contact v4{{1}, Network::endpoint(1)}, v6{{2}, *Endpoint::parse("fd00::2", 1)};
  const Contact asker4{{3}, Network::endpoint(3)}, asker6{{4}, *Endpoint::parse("fd00::4", 1)};
  for (const Contact& contact : {v4, v6, asker4, asker6}) {
    introduce(node, contact, {});
  }
  const auto found_by = [&](const Contact& asker, const Token& token) {
    node.on_datagram(asker.endpoint, write_request({token, Method::find_node, asker.id, {}, {}}), {});
    return std::get<Response>(parse_datagram(node.outgoing().back().bytes)).contacts;
  };
  EXPECT_EQ(found_by(asker4, {}), std::vector{v4});
  EXPECT_EQ(found_by(asker6, {}), std::vector{v6});
  EXPECT_EQ(found_by(asker4, as_dual_stack({})), (std::vector{v4, v6, asker6}));
}

TEST(DhtNode, ClocksThatAreFarOffAreReportedButNotWithoutBound) {
  const Time now{Seconds(0), Seconds(kEpoch)};
  Node node({}, now);
  introduce(node, {{1}, Network::endpoint(1)}, now);
  introduce(node, {{2}, Network::endpoint(2)}, now, now.wall + Node::kMaxClockOffset);
  EXPECT_TRUE(node.outcomes().empty());
  for (std::uint8_t index = 3; index < 100; ++index) {
    introduce(node, {{index}, Network::endpoint(index)}, now, now.wall - Seconds(3600));
  }
  ASSERT_EQ(node.outcomes().size(), 16U);
  EXPECT_EQ(node.outcomes()[0].ticket, Outcome::kClockOffset);
  EXPECT_EQ(node.outcomes()[0].peer, Network::endpoint(3));
  EXPECT_EQ(node.outcomes()[0].offset, Seconds(-3600));
}

TEST(DhtNode, APublicationThatAllOthersRefuseHasNoValue) {
  Network network(1);
  network.config.limits.total = 0;
  network.start({});
  network.config.limits = {};
  network.start({Network::endpoint(0)});
  network.run(Seconds(2));
  const std::string record = sign_record(key_pair(1), 1, kEpoch + 100, "body");
  EXPECT_EQ(network.act(1, Action::publish, key_in(record), record).value, "");
}

TEST(DhtNode, WithoutASeedItSendsNothing) {
  Network network(1);
  network.start({});
  EXPECT_FALSE(network.act(0, Action::set, {}, text("v")).ok);
  network.run(Seconds(10'000));
  EXPECT_EQ(network.bytes_sent, 0U);
}

TEST(DhtNode, ANodeThatIsItsOwnSeedHasJoined) {
  Network network(1);
  network.start({Network::endpoint(0)});
  EXPECT_TRUE(network.await(1).ok);
  EXPECT_EQ(network.node(0).table().size(), 0U);
}

TEST(DhtNode, JoinsThroughASeedThatComesLaterOrRestarts) {
  Network network(1);
  network.start({Network::endpoint(0), Network::endpoint(1), Network::endpoint(77)});
  EXPECT_FALSE(network.await(1).ok);
  for (int start = 0; start < 2; ++start) {
    network.start({}, 1);
    network.run(Seconds(70));
    EXPECT_EQ(network.node(0).table().closest({}, 9),
              (std::vector<Contact>{{network.node(1).id(), Network::endpoint(1)}}));
    EXPECT_EQ(network.node(1).table().size(), 1U);
  }
}

TEST(DhtNode, DeadContactsAreDroppedAndAnOutageIsSurvived) {
  Network network(1);
  network.grow_to(6);
  network.kill(0);
  network.tamper = [](std::size_t from, Datagram& datagram) {
    if (from == 1 || datagram.to == Network::endpoint(1)) {
      datagram.bytes.clear();
    }
  };
  network.run(Seconds(200));
  EXPECT_EQ(network.node(1).table().size(), 0U);
  EXPECT_EQ(network.node(2).table().size(), 3U);
  network.tamper = nullptr;
  network.run(Seconds(70));
  EXPECT_EQ(network.node(1).table().size(), 4U);
}

TEST(DhtNode, APrivateNetworkAndAPublicOneStayApart) {
  Network network(1);
  network.start({Network::endpoint(1)});
  network.config.network_key.emplace();
  network.start({Network::endpoint(0)});
  network.start({Network::endpoint(0), Network::endpoint(1)});
  network.run(Seconds(1));
  EXPECT_TRUE(network.act(2, Action::set, {}, text("v")).ok);
  EXPECT_EQ(network.holders({}), (std::vector<std::size_t>{1, 2}));
  EXPECT_EQ(network.node(0).table().size(), 0U);
  EXPECT_GT(network.node(1).counters().malformed, 0U);
}

}  // namespace
}  // namespace peercore::dht::testing
