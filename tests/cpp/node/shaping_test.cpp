#include "peercore/node/shaping.hpp"

#include <gtest/gtest.h>

#include <string>
#include <utility>
#include <vector>

#include "node/test_nodes.hpp"

namespace peercore::node {
namespace {

class ShapingTest : public testing::TwoNodes {
 protected:
  void send(std::string_view payload, Ticket ticket, Seconds deadline) {
    Peer& peer = *left.node->find(right.node->id());
    const link::Message message{link::MessageKind::one_way, 0, "t", payload, link::Priority::normal, false};
    left.node->shaping().add_deadline(peer, left.node->send(peer, message, ticket).value(), ticket, deadline);
  }
};

TEST_F(ShapingTest, AMessageExpiresBeforeTheWriteEvenIfTheTimerIsLate) {
  send("first", 1, Seconds{60});
  run_until([&] { return !left.delivered.empty(); });
  send("late", 2, Seconds{0});
  send("last", 3, Seconds{60});
  run_until([&] { return left.delivered.size() == 2; });
  EXPECT_EQ(right.messages, (std::vector<std::string>{"first", "last"}));
  EXPECT_EQ(left.failed, (std::vector{std::pair(Ticket{2}, Errc::request_timeout)}));
}

TEST_F(ShapingTest, AMessageThatHasBegunGoesOnAndOneBehindItExpires) {
  static_cast<void>(dial(left, at));
  left.node->set_limit(right.node->id(), 1);
  send(std::string(10'000, 'x'), 1, Seconds{0.2});
  left.node->flush();
  send("behind", 2, Seconds{0.2});
  run_until([&] { return !left.failed.empty(); });
  left.node->set_limit(right.node->id(), bandwidth::kUnlimited);
  run_until([&] { return !left.delivered.empty(); });
  EXPECT_EQ(left.delivered, std::vector<Ticket>{1});
  EXPECT_EQ(left.failed.at(0).first, 2U);
  EXPECT_EQ(right.messages.size(), 1U);
}

}  // namespace
}  // namespace peercore::node
