#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>

#include "net/listener.hpp"
#include "node/test_nodes.hpp"

namespace peercore::node::testing {
namespace {

class NodeLinksTest : public TwoNodes {};

TEST_F(NodeLinksTest, ADialGivesThePeerThatIsThere) {
  const auto result = dial(left, at);
  ASSERT_TRUE(result->ok()) << result->error().message();
  EXPECT_EQ(result->value()->id, right.node->id());
  EXPECT_NE(left.node->find(right.node->id())->connection, nullptr);
}

TEST_F(NodeLinksTest, ALinkIsMeasuredWhenItIsUsed) {
  ASSERT_TRUE(dial(left, at)->ok());
  left.send(right.node->id(), "first");
  for (const auto& [node, other] : {std::pair(&left, &right), std::pair(&right, &left)}) {
    const Peer& peer = *node->node->find(other->node->id());
    run_until([&] { return peer.connection->link().round_trip().has_value(); });
  }
}

TEST_F(NodeLinksTest, ADialRefusesAnotherPeerThanTheOneAskedFor) {
  const auto result = dial(left, at, std::string(64, '0'));
  ASSERT_FALSE(result->ok());
  EXPECT_EQ(result->error().code, Errc::link_wrong_peer);
}

TEST_F(NodeLinksTest, ADialThatNobodyAnswers) {
  std::uint16_t port = 0;
  {
    const net::testing::Listener closed;
    port = closed.port();
  }
  EXPECT_EQ(dial(left, {"127.0.0.1", port, {}})->error().code, Errc::connect_failed);
}

TEST_F(NodeLinksTest, ANodeDoesNotLinkToItself) {
  const auto result = dial(right, at);
  EXPECT_FALSE(result->ok());
  run_until([&] { return right.node->quiet(); });
}

// However far another link has got when one of the two stops in good order.
TEST_F(NodeLinksTest, ARestartWhileAnotherLinkBeginsNeitherLosesNorDoublesMessages) {
  for (int turns = 0; turns < 24; ++turns) {
    left.send(right.node->id(), std::to_string(left.last_ticket));
    run_until([&] { return left.delivered.size() == left.last_ticket; });
    left.node->dial(at, {}, nullptr);
    for (int turn = 0; turn < turns; ++turn) {
      left.send(right.node->id(), std::to_string(left.last_ticket));
      right.send(left.node->id(), std::to_string(right.last_ticket));
      loop.driver->turn();
    }
    right.node->leave();
    run_until([&] { return right.node->quiet(); });
    right.start();
    right.listen(at);
  }
  run_until([&] { return left.delivered.size() == left.last_ticket; });
  EXPECT_EQ(right.messages.size(), left.last_ticket);
  EXPECT_EQ(left.messages.size(), right.last_ticket);
  EXPECT_THAT(right.failed, ::testing::IsEmpty());
}

TEST_F(NodeLinksTest, NodesThatDialEachOtherAgreeOnOneLink) {
  const Endpoint back = left.listen();
  for (int round = 0; round < 20; ++round) {
    int linked = 0;
    const auto count = [&](const Result<Peer*>& result) { linked += result.ok() ? 1 : 100; };
    left.node->dial(at, {}, count);
    right.node->dial(back, {}, count);
    run_until([&] { return linked >= 2; });
    EXPECT_EQ(linked, 2);
    run_until([&] { return left.node->connections() == 1 && right.node->connections() == 1; });
    const std::size_t before = right.messages.size();
    left.send(right.node->id(), "still there");
    run_until([&] { return right.messages.size() > before; });
  }
}

TEST_F(NodeLinksTest, APeerHasSoManyLinksAtMost) {
  Config config;
  config.max_connections_per_peer = 1;
  right.start(config);
  at = right.listen();
  ASSERT_TRUE(dial(left, at)->ok());
  EXPECT_TRUE(dial(left, at)->ok()) << "the link that there is serves";
  EXPECT_EQ(right.node->counters().refused, 1U);
  run_until([&] { return left.node->connections() == 1 && right.node->connections() == 1; });
}

TEST_F(NodeLinksTest, HandshakesThatNeverEndMakeRoom) {
  Config config;
  config.max_handshakes = 8;
  right.start(config);
  at = right.listen();
  std::vector<FileDescriptor> silent;
  for (int i = 0; i < 50; ++i) {
    silent.emplace_back(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
    const net::Address to = at.address().value();
    ASSERT_EQ(::connect(silent.back().get(), to.get(), to.size), 0);
  }
  run_until([&] { return right.node->counters().accepted == 50; });
  EXPECT_EQ(right.node->handshakes(), 8U);
  EXPECT_EQ(right.node->connections(), 8U);
  EXPECT_TRUE(dial(left, at)->ok());
}

}  // namespace
}  // namespace peercore::node::testing
