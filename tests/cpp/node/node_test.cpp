#include "peercore/node/node.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "node/test_nodes.hpp"
#include "peercore/link/payload_codec.hpp"

namespace peercore::node::testing {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;
using ::testing::Pair;

class NodeTest : public TwoNodes {};

TEST_F(NodeTest, DialsWhomSomethingIsSentTo) {
  const Ticket ticket = left.send(right.node->id(), "hello");
  run_until([&] { return !left.delivered.empty(); });
  EXPECT_THAT(left.delivered, ElementsAre(ticket));
  EXPECT_THAT(right.messages, ElementsAre("hello"));
  EXPECT_EQ(left.node->counters().dialled, 1U);
  EXPECT_EQ(right.node->counters().accepted, 1U);
}

TEST_F(NodeTest, ASmallMessageWaitsForMoreUnlessThereIsAHurry) {
  const std::string& id = right.node->id();
  left.send(id, "makes the link");
  run_until([&] { return !left.delivered.empty(); });
  const link::Counters& counters = left.node->link_context().counters();
  left.send(id, "first");
  const std::uint64_t before = counters.bytes_sent;
  left.send(id, "second");
  EXPECT_EQ(counters.bytes_sent, before) << "the first one is not acknowledged yet";
  left.node->hurry(*left.node->find(id));
  left.node->flush();
  EXPECT_GT(counters.bytes_sent, before);
}

class ActsLater : public TwoNodes {
 protected:
  static Config later() {
    Config config;
    config.defers_acks = true;
    return config;
  }
  ActsLater() : TwoNodes(later()) {}
};

TEST_F(ActsLater, NothingIsAcknowledgedBeforeItHasBeenActedUpon) {
  left.send(right.node->id(), "hello");
  loop.run_until([&] {
    left.node->flush();
    return !right.messages.empty();
  });
  for (int turn = 0; turn < 10; ++turn) {
    right.node->flush(false);
    loop.driver->turn();
    EXPECT_THAT(left.delivered, IsEmpty());
  }
  right.node->flush();
  loop.run_until([&] { return !left.delivered.empty(); });
}

TEST_F(ActsLater, WhatAllPeersTogetherUnpackWaitsForTheHandlers) {
  constexpr std::size_t kBytes = 10'000;
  constexpr std::size_t kMaxAtOnce = link::PayloadCodec::kMaxUnpacked / kBytes + 2;
  Config compressing;
  compressing.link.shared_compression = true;
  compressing.shared_memory = false;
  std::vector<std::unique_ptr<TestNode>> peers;
  for (std::uint8_t seed = 3; seed < 8; ++seed) {
    TestNode& peer = *peers.emplace_back(std::make_unique<TestNode>(*loop.driver, seed, compressing));
    ASSERT_TRUE(peer.node->add_peer(right.node->id(), at));
    for (std::size_t i = 0; i < kMaxAtOnce; ++i) {
      peer.send(right.node->id(), std::string(kBytes, 'x'));
    }
  }
  loop.run_until([&] { return right.messages.size() >= kMaxAtOnce - 10; });
  const auto take_turns = [&] {
    for (int turn = 0; turn < 20; ++turn) {
      right.node->flush(false);
      loop.driver->turn();
    }
  };
  take_turns();
  EXPECT_LE(right.messages.size(), kMaxAtOnce);
  right.node->flush();
  take_turns();
  const std::size_t taken = right.messages.size();
  EXPECT_GT(taken, kMaxAtOnce);
  EXPECT_LE(taken, 2 * kMaxAtOnce);
  peers.clear();
  take_turns();
  EXPECT_EQ(right.messages.size(), taken) << "who has gone makes no room for the others";
  loop.run_until([&] {
    right.node->flush();
    return right.node->connections() == 0;
  });
}

TEST_F(NodeTest, BringsTheAnswerOfARequest) {
  const Ticket ticket = left.ask(right.node->id(), "what");
  run_until([&] { return !left.answered.empty(); });
  EXPECT_THAT(left.answered, ElementsAre(Pair(ticket, "what")));
  EXPECT_EQ(left.node->find(right.node->id())->requests, 0U);
}

TEST_F(NodeTest, RefusesWhatMakesNoSense) {
  EXPECT_EQ(left.node->add_peer("bob", at).error().code, Errc::invalid_argument);
  EXPECT_EQ(left.node->add_peer(std::string(64, 'G'), at).error().code, Errc::invalid_argument);
  Peer& peer = *left.node->find(right.node->id());
  EXPECT_EQ(left.node->request(peer, {.type = "ask", .payload = ""}, Seconds{0}, 1).error().code,
            Errc::invalid_argument);
}

TEST_F(NodeTest, AForgottenRequestIsNotAnswered) {
  const auto number = left.node->request(*left.node->find(right.node->id()), {.type = "ask", .payload = "first"},
                                         Seconds{30}, ++left.last_ticket);
  EXPECT_EQ(left.node->forget(number.value()), left.last_ticket);
  EXPECT_EQ(left.node->forget(number.value()), 0U);
  const Ticket second = left.ask(right.node->id(), "second");
  run_until([&] { return !left.answered.empty(); });
  EXPECT_THAT(left.answered, ElementsAre(Pair(second, "second")));
}

TEST_F(NodeTest, OnlyWhoWasAskedMayAnswer) {
  TestNode third(*loop.driver, 3);
  third.answers = false;
  ASSERT_TRUE(left.node->add_peer(third.node->id(), third.listen()));
  right.answers = false;
  const auto number =
      left.node->request(*left.node->find(right.node->id()), {.type = "ask", .payload = "secret"}, Seconds{30}, 77);
  left.send(third.node->id(), "hello");
  run_until([&] { return !third.messages.empty() && !right.messages.empty(); });
  Peer& seen = *third.node->find(left.node->id());
  ASSERT_TRUE(third.node->send(seen, {link::MessageKind::reply, number.value(), {}, "forged"}, 5));
  third.node->flush();
  run_until([&] {
    third.node->flush();
    return !third.delivered.empty();
  });
  EXPECT_THAT(left.answered, IsEmpty());
}

TEST_F(NodeTest, LeavesInGoodOrder) {
  for (int i = 0; i < 100; ++i) {
    left.send(right.node->id(), std::to_string(i));
  }
  run_until([&] { return !left.delivered.empty(); });
  left.send(right.node->id(), "last");
  left.node->leave();
  EXPECT_EQ(left.node->send(*left.node->find(right.node->id()), {}, 1).error().code, Errc::link_lost);
  run_until([&] { return left.node->quiet() && right.node->quiet(); });
  EXPECT_EQ(left.delivered.size(), 101U);
  EXPECT_EQ(right.messages.back(), "last");
  EXPECT_THAT(left.failed, IsEmpty());
  EXPECT_EQ(left.node->counters().left + right.node->counters().left, 2U);
}

TEST_F(ActsLater, AnswersWhatItWasAskedBeforeThePeerKnewThatItLeaves) {
  left.send(right.node->id(), "there?");
  run_until([&] { return !left.delivered.empty(); });
  left.ask(right.node->id(), "what?");
  right.node->leave();
  run_until([&] { return left.node->quiet() && right.node->quiet(); });
  EXPECT_EQ(left.answered.size(), 1U);
}

TEST_F(NodeTest, CutTellsWhoWaits) {
  const Ticket ticket = left.send(right.node->id(), "never");
  left.node->cut({Errc::link_lost, "the end"});
  EXPECT_THAT(left.failed, ElementsAre(Pair(ticket, Errc::link_lost)));
  EXPECT_TRUE(left.node->quiet());
}

// Whichever system call fails, the message arrives over a later link, and once.
TEST_F(NodeTest, EveryCallMayFailOnce) {
  for (std::size_t nth = 0; nth < 60; ++nth) {
    const std::string text = std::to_string(nth);
    calls.fail_at = calls.made + nth;
    const std::size_t before = right.messages.size();
    left.send(right.node->id(), text);
    run_until([&] { return right.messages.size() > before; });
    EXPECT_EQ(right.messages.size(), before + 1);
    EXPECT_EQ(right.messages.back(), text);
    if (nth % 3 == 0) {
      left.node->cut({Errc::link_lost, "anew"});  // so that dialling has its failures too
      left.start();
      ASSERT_TRUE(left.node->add_peer(right.node->id(), at));
    }
  }
}

}  // namespace
}  // namespace peercore::node::testing
