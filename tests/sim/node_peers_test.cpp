#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "sim/node_network.hpp"

namespace peercore::node::testing {
namespace {

using ::testing::AllOf;
using ::testing::ElementsAre;
using ::testing::Ge;
using ::testing::Gt;
using ::testing::HasSubstr;
using ::testing::Lt;
using ::testing::Pair;

/// Two nodes, 1 ms apart. `left` knows where `right` listens.
class NodePeersTest : public ::testing::Test {
 protected:
  NodePeersTest() { left.add_peer(right); }

  void run_until(const std::function<bool()>& done) { ASSERT_TRUE(network.run_until(done, Seconds{1000})); }
  /// The virtual seconds until `done()`.
  double time_until(const std::function<bool()>& done) {
    const Seconds begun = network.now();
    run_until(done);
    return (network.now() - begun).count();
  }
  void link_up() {
    left.send(right.id, "first");
    run_until([&] { return left.delivered.size() == 1; });
  }
  std::optional<Result<Peer*>> dial(SimNode& from, const Endpoint& to) {
    std::optional<Result<Peer*>> result;
    from.node->dial(to, {}, [&](Result<Peer*> linked) { result.emplace(std::move(linked)); });
    run_until([&] { return result.has_value(); });
    return result;
  }

  Network network{1};
  SimNode left{network, 1};
  SimNode right{network, 2};
  const Endpoint at = right.address;
};

TEST_F(NodePeersTest, RedialsWithJitteredExponentialBackoff) {
  right.start();  // does not listen
  left.send(right.id, "never");
  run_until([&] { return !left.failed.empty(); });
  ASSERT_GT(network.dials.size(), 30U);
  constexpr double kRoundTrip = 0.002;
  std::vector<double> fractions;
  for (std::size_t i = 1; i < network.dials.size(); ++i) {
    const double delay = (network.dials[i] - network.dials[i - 1]).count() - kRoundTrip;
    fractions.push_back(delay / std::min(0.05 * std::exp2(i - 1), 1.0));
  }
  const auto [low, high] = std::ranges::minmax(fractions);
  EXPECT_THAT(low, AllOf(Ge(0.5), Lt(0.6)));
  EXPECT_THAT(high, AllOf(Gt(0.9), Lt(1.001)));
}

TEST_F(NodePeersTest, FindsAReturningPeerWithinTheMaxBackoffAndThenStartsOver) {
  link_up();
  right.start();
  left.send(right.id, "second");
  network.run_for(Seconds{20});
  right.listen(at);
  EXPECT_LT(time_until([&] { return left.delivered.size() == 2; }), 1.02);
  network.cut(at.host);
  left.send(right.id, "third");
  EXPECT_LT(time_until([&] { return left.delivered.size() == 3; }), 0.07);
  EXPECT_THAT(right.messages, ElementsAre("first", "second", "third"));
}

TEST_F(NodePeersTest, ASilentPartitionIsDetectedByKeepAliveAndThenGivenUp) {
  link_up();
  network.partition({at.host});
  const Ticket ticket = left.send(right.id, "lost");
  EXPECT_NEAR(time_until([&] { return left.node->find(right.id)->connection == nullptr; }), 30 + 10 + 1, 0.01)
      << "keep-alive, its timeout, and the close timeout";
  EXPECT_NEAR(time_until([&] { return !left.failed.empty(); }), 30, 0.01);
  EXPECT_THAT(left.failed, ElementsAre(Pair(ticket, Errc::link_lost)));
  network.heal();
  left.send(right.id, "after");
  run_until([&] { return left.delivered.size() == 2; });
  EXPECT_EQ(right.messages.back(), "after");
}

TEST_F(NodePeersTest, ALinkSurvivesAPartitionThatEndsBeforeTheKeepAliveTimeout) {
  link_up();
  network.partition({at.host});
  left.send(right.id, "second");
  network.run_for(Seconds{39});
  EXPECT_EQ(right.messages.size(), 1U);
  network.heal();
  network.run_for(Seconds{60});
  EXPECT_THAT(right.messages, ElementsAre("first", "second"));
  EXPECT_EQ(network.dials.size(), 1U);
}

TEST_F(NodePeersTest, RevokingEndsEverythingWithThePeerAtEachStepOfFurtherHandshakes) {
  for (int step = 0; step < 16; ++step) {
    SimNode host(network, static_cast<std::uint8_t>(3 + step % 2));
    SimNode guest(network, static_cast<std::uint8_t>(4 - step % 2));
    Peer& peer = host.add_peer(guest);
    guest.answers = false;
    const Ticket request = host.ask(guest.id, "before");
    run_until([&] { return !guest.messages.empty(); });
    bool dial_ended = false;
    host.node->dial(guest.address, guest.id, [&](const auto&) { dial_ended = true; });
    guest.node->dial(host.address, host.id, nullptr);
    network.run_for(Seconds{0.0005 * step});
    guest.send(host.id, "in flight");
    host.refused = guest.id;
    host.node->revoke(peer);
    EXPECT_TRUE(dial_ended);
    EXPECT_THAT(host.failed, ElementsAre(Pair(request, Errc::link_lost)));
    guest.node->leave();
    run_until([&] { return host.node->quiet() && guest.node->quiet(); });
    EXPECT_THAT(host.messages, ElementsAre());
    EXPECT_EQ(peer.connections, 0U);
  }
}

TEST_F(NodePeersTest, ARevokedPeerThatIsAllowedAgainWaitsForNoOldResponse) {
  right.answers = false;
  const Ticket ticket = left.ask(right.id, "dropped");
  network.run_for(Seconds{1});
  right.node->revoke(*right.node->find(left.id));
  right.node->flush();
  network.run_for(Seconds{1});
  EXPECT_THAT(left.failed, ElementsAre(Pair(ticket, Errc::link_lost)));
  link_up();
}

TEST_F(NodePeersTest, ARequestFailsAtItsTimeout) {
  right.answers = false;
  const Ticket ticket = left.ask(right.id, "what", Seconds{7});
  EXPECT_NEAR(time_until([&] { return !left.failed.empty(); }), 7, 0.001);
  EXPECT_THAT(left.failed, ElementsAre(Pair(ticket, Errc::request_timeout)));
}

TEST_F(NodePeersTest, AClientThatSendsNothingIsClosedAtTheHandshakeTimeout) {
  std::unique_ptr<net::ByteStream> silent;
  const auto transport = network.transport("10.0.0.9");
  const auto dialling =
      transport->dial(at, {}, network.now() + Seconds{1}, [&](auto stream) { silent = std::move(stream).value(); });
  run_until([&] { return silent != nullptr; });
  char byte = 0;
  EXPECT_NEAR(time_until([&] { return silent->read(&byte, 1).kind == net::ByteStream::Io::Kind::closed; }), 10, 0.01);
  EXPECT_EQ(right.node->link_context().counters().handshakes_failed, 1U);
}

TEST_F(NodePeersTest, FindsAPeerThatComesBack) {
  const std::string id = right.id;
  left.send(id, "first");
  run_until([&] { return left.delivered.size() == 1; });
  right.node->cut({Errc::link_lost, ""});
  const Ticket second = left.send(id, "second");
  right.restart();
  run_until([&] { return left.delivered.size() == 2; });
  EXPECT_EQ(left.delivered.back(), second);
  EXPECT_THAT(right.messages, ElementsAre("first", "second"));
  EXPECT_EQ(left.node->counters().lost, 1U);
}

TEST_F(NodePeersTest, GivesUpAPeerThatStaysAway) {
  const std::string id = right.id;
  right.node->cut({Errc::link_lost, ""});
  const Ticket message = left.send(id, "never");
  const Ticket request = left.ask(id, "never", Seconds{60});
  EXPECT_NEAR(time_until([&] { return left.failed.size() == 2; }), 30, 0.001);
  EXPECT_THAT(left.failed, ElementsAre(Pair(request, Errc::link_lost), Pair(message, Errc::link_lost)));
  EXPECT_EQ(left.node->counters().gave_up, 1U);
  EXPECT_EQ(left.node->find(id)->session->waiting_bytes(), 0U);
  run_until([&] { return network.timers().size() == 0; });  // it costs nothing any more
  right.restart();
  left.send(id, "again");
  run_until([&] { return !left.delivered.empty(); });
  EXPECT_THAT(right.messages, ElementsAre("again"));
}

TEST_F(NodePeersTest, ReportsWhichPeerIsAtTheAddress) {
  const std::string wanted(64, '0');
  ASSERT_TRUE(left.node->add_peer(wanted, at));
  const Ticket message = left.send(wanted, "never");
  run_until([&] { return !left.failed.empty(); });
  EXPECT_THAT(left.failed, ElementsAre(Pair(message, Errc::link_wrong_peer)));
  EXPECT_THAT(left.last_failure, ::testing::StartsWith(right.id));
}

TEST_F(NodePeersTest, ARequestThatFailsByTimeSaysWhyThereWasNoLink) {
  const std::string wanted(64, '0');
  ASSERT_TRUE(left.node->add_peer(wanted, at));
  const Ticket request = left.ask(wanted, "never", Seconds{0.1});
  run_until([&] { return !left.failed.empty(); });
  EXPECT_THAT(left.failed, ElementsAre(Pair(request, Errc::request_timeout)));
  EXPECT_THAT(left.last_failure, HasSubstr("reached in time: " + right.id));
}

TEST_F(NodePeersTest, TellsOfTheFirstTryToMakeALink) {
  std::vector<bool> told;
  const auto note = [&](const Result<Peer*>& linked) { told.push_back(linked.ok()); };
  Peer& peer = *left.node->find(right.id);
  left.node->await_link(peer, note);
  EXPECT_TRUE(told.empty());
  run_until([&] { return told.size() == 1; });
  left.node->await_link(peer, note);
  EXPECT_THAT(told, ElementsAre(true, true)) << "there is a link";

  right.node->cut({Errc::link_lost, ""});
  right.start();
  run_until([&] { return peer.connection == nullptr; });
  left.send(peer.id, "for later");
  left.node->await_link(peer, note);
  run_until([&] { return told.size() == 3; });
  EXPECT_FALSE(told.back());
  EXPECT_TRUE(left.failed.empty()) << "the message waits for further tries";
  left.node->await_link(peer, note);
  EXPECT_THAT(told, ElementsAre(true, true, false, false)) << "it is away, and the next try comes later";
}

TEST_F(NodePeersTest, WaitsForAPeerThatDialsItself) {
  const std::string id = right.id;
  left.restart();
  right.add_peer(left);
  right.send(left.id, "first");
  run_until([&] { return left.node->find(id) != nullptr; });
  bool linked = false;
  left.node->await_link(*left.node->find(id), [&](const Result<Peer*>& peer) { linked = peer.ok(); });
  run_until([&] { return linked; });
}

TEST_F(NodePeersTest, ARequestThatADeadPeerHadTakenFails) {
  right.answers = false;
  const Ticket ticket = left.ask(right.id, "what");
  left.send(right.id, "so that the request is acknowledged");
  run_until([&] { return left.delivered.size() == 1; });
  right.restart();
  run_until([&] { return !left.failed.empty(); });
  EXPECT_THAT(left.failed, ElementsAre(Pair(ticket, Errc::link_lost)));
}

TEST_F(NodePeersTest, EndsIdleLinksAndDialsAgain) {
  Config config;
  config.max_idle = Seconds{100};
  left.start(config);
  const std::string id = right.id;
  ASSERT_TRUE(left.node->add_peer(id, at));
  left.send(id, "one");
  EXPECT_NEAR(time_until([&] { return left.node->quiet() && right.node->quiet() && !left.delivered.empty(); }), 100,
              0.1);
  EXPECT_EQ(left.node->counters().left, 1U);
  left.send(id, "two");
  run_until([&] { return left.delivered.size() == 2; });
  EXPECT_EQ(left.node->counters().lost, 0U);
}

TEST_F(NodePeersTest, APeerThatSendsTooMuchIsMadeToWaitAndLosesNothing) {
  Config config;
  config.max_message_rate = 2000;
  config.link.window_bytes = link::kSmallMessage;
  right.restart(config);
  ASSERT_TRUE(left.node->add_peer(right.id, at));
  constexpr std::size_t kMessages = 4000;
  for (std::size_t i = 0; i < kMessages; ++i) {
    left.send(right.id, std::string(100, 'x'));
  }
  const Seconds begun = network.now();
  run_until([&] { return left.delivered.size() == kMessages; });
  EXPECT_GE((network.now() - begun).count(), 0.4) << "a second's worth at once, the rest at the rate";
  EXPECT_GE(right.node->counters().slowed, 1U);
  EXPECT_EQ(right.messages.size(), kMessages);
}

TEST_F(NodePeersTest, AHeldPeerThatLeavesIsToldWhenItMaySendTheRest) {
  Config config;
  config.link.compress_from = 0;
  left.start(config);
  ASSERT_TRUE(left.node->add_peer(right.id, at));
  left.send(right.id, "here");
  run_until([&] { return left.delivered.size() == 1; });
  right.node->hold(Node::Hold::all);
  for (int i = 0; i < 3; ++i) {
    left.send(right.id, std::string(2 * link::kSmallMessage, 'x'));
  }
  run_until([&] { return left.delivered.size() == 2; });
  left.node->leave();
  run_until([&] { return right.node->find(left.id)->connection == nullptr; });
  EXPECT_LT(right.messages.size(), 4U);
  right.node->hold(Node::Hold::none);
  const Seconds released = network.now();
  run_until([&] { return left.node->quiet(); });
  EXPECT_LT((network.now() - released).count(), 10) << "the next ping would end the wait";
  EXPECT_EQ(left.delivered.size(), 4U);
}

TEST_F(NodePeersTest, TwoNodesWithoutRoomForAnswersHaveItOnceThereIsALink) {
  Config config;
  config.link.compress_from = 0;
  config.link.max_queue_bytes = 100'000;
  left.restart(config);
  right.restart(config);
  left.add_peer(right);
  right.add_peer(left);
  Peer& to_right = *left.node->find(right.id);
  Peer& to_left = *right.node->find(left.id);
  const std::string payload(30'000, 'x');
  const link::Message answer{link::MessageKind::reply, 1, {}, payload};
  while (left.node->send(to_right, answer) && right.node->send(to_left, answer)) {
  }
  EXPECT_FALSE(right.node->send(to_left, answer));
  EXPECT_TRUE(to_right.full && to_left.full);
  run_until([&] { return to_right.session->waiting_bytes() + to_left.session->waiting_bytes() == 0; });
}

TEST_F(NodePeersTest, EvictsThePeerThatHasBeenAwayLongest) {
  Config config;
  config.max_peers = 2;
  right.restart(config);
  for (std::uint8_t seed = 10; seed < 15; ++seed) {
    SimNode guest(network, seed);
    ASSERT_TRUE(dial(guest, at)->ok());
    guest.node->cut({Errc::link_lost, ""});
    run_until([&] { return right.node->quiet(); });
  }
  EXPECT_EQ(right.node->peers().size(), 2U);
  for (const bool pinned : {true, false}) {
    for (const auto& [id, peer] : right.node->peers()) {
      peer->pinned = pinned;
    }
    SimNode guest(network, 15);
    EXPECT_EQ(dial(guest, at)->ok(), !pinned);
    guest.node->cut({Errc::link_lost, ""});
    run_until([&] { return right.node->quiet(); });
  }
  SimNode first(network, 20);
  SimNode second(network, 21);
  SimNode third(network, 22);
  EXPECT_TRUE(dial(first, at)->ok());
  EXPECT_TRUE(dial(second, at)->ok());
  EXPECT_FALSE(dial(third, at)->ok()) << "all that are remembered are there";
  const Endpoint there = third.address;
  EXPECT_TRUE(right.node->add_peer(third.node->id(), there)) << "whom the application names is not held up by guests";
  right.send(third.node->id(), "welcome");
  run_until([&] { return third.messages.size() == 1; });
}

TEST_F(NodePeersTest, OneAddressDoesNotTakeAllLinks) {
  Config config;
  config.max_links_per_source = 2;
  right.restart(config);
  const std::string host = "10.0.1.1";
  SimNode first(network, 20, {}, host), second(network, 21, {}, host), third(network, 22, {}, host);
  EXPECT_TRUE(dial(first, at)->ok());
  EXPECT_TRUE(dial(second, at)->ok());
  EXPECT_FALSE(dial(third, at)->ok());
  const Endpoint there = third.address;
  ASSERT_TRUE(right.node->add_peer(third.node->id(), there));
  right.send(third.node->id(), "links that this node makes do not count");
  run_until([&] { return third.messages.size() == 1; });
  first.node->cut({Errc::link_lost, ""});
  run_until([&] { return right.node->find(first.node->id())->connection == nullptr; });
  SimNode fourth(network, 23, {}, host);
  EXPECT_TRUE(dial(fourth, at)->ok());
}

TEST_F(NodePeersTest, SaysWhyAPeerCouldNotBeReached) {
  ASSERT_TRUE(left.node->add_peer(right.id, {"127.0.0.1", 1, {}}));
  left.send(right.id, "never");
  run_until([&] { return !left.failed.empty(); });
  EXPECT_THAT(left.last_failure, HasSubstr("could not be reached: "));
  EXPECT_THAT(left.last_failure, HasSubstr("refused"));
}

}  // namespace
}  // namespace peercore::node::testing
