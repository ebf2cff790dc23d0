#include "peercore/node/connection.hpp"

#include <gtest/gtest.h>

#include <string>

#include "node/test_nodes.hpp"

namespace peercore::node::testing {
namespace {

class ConnectionTest : public TwoNodes {};

TEST_F(ConnectionTest, CarriesMoreThanTheSocketTakesAtOnce) {
  const std::string large(std::size_t{20} << 20U, 'x');
  left.send(right.node->id(), large);
  left.send(right.node->id(), "small");
  run_until([&] { return left.delivered.size() == 2; });
  ASSERT_EQ(right.messages.size(), 2U);
  EXPECT_EQ(right.messages[0], "small") << "it did not wait for the large one";
  EXPECT_EQ(right.messages[1], large);
}

TEST_F(ConnectionTest, WorksWithTransfersOfAnySize) {
  for (const std::size_t most : {std::size_t{1}, std::size_t{7}, std::size_t{1000}}) {
    calls.most_bytes = most;
    const std::size_t before = right.messages.size();
    left.send(right.node->id(), std::string(3000, 'x'));
    run_until([&] { return right.messages.size() > before; });
  }
}

TEST_F(ConnectionTest, MessagesThatUnpackToMuchAllCome) {
  constexpr std::size_t kMessages = 200;
  for (std::size_t i = 0; i < kMessages; ++i) {
    left.send(right.node->id(), std::to_string(i) + std::string(60'000, 'x'));
  }
  run_until([&] { return left.delivered.size() == kMessages; });
  ASSERT_EQ(right.messages.size(), kMessages);
  for (std::size_t i = 0; i < kMessages; ++i) {
    EXPECT_EQ(std::stoul(right.messages[i]), i);
  }
}

TEST_F(ConnectionTest, ALittleWaitsForTheAcknowledgementOfWhatWentBefore) {
  left.send(right.node->id(), "link");
  run_until([&] { return left.delivered.size() == 1; });
  const auto records = [&] { return right.node->link_context().counters().records_received; };
  const std::uint64_t before = records();
  for (int i = 0; i < 100; ++i) {
    left.send(right.node->id(), "small");
  }
  run_until([&] { return left.delivered.size() == 101; });
  EXPECT_LE(records() - before, 4U) << "the first one, and the others together";
  left.send(right.node->id(), "one more");
  left.ask(right.node->id(), "at once");
  run_until([&] { return !left.answered.empty(); });
}

TEST_F(ConnectionTest, LeavesNothingInTheLoop) {
  left.send(right.node->id(), "x");
  run_until([&] { return !left.delivered.empty(); });
  left.node.reset();
  right.node.reset();
  EXPECT_EQ(loop.driver->poller().size(), 1U);  // the inbox
  EXPECT_EQ(loop.driver->timers().size(), 0U);
}

TEST_F(ConnectionTest, AnotherProtocolEndsItAlone) {
  left.send(right.node->id(), "x");
  run_until([&] { return !left.delivered.empty(); });
  const net::Address to = at.address().value();
  for (const std::string& text : {std::string("GET / HTTP/1.1\r\nHost: x\r\n\r\n"), std::string(5000, '\xff')}) {
    const FileDescriptor stranger(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
    ASSERT_EQ(::connect(stranger.get(), to.get(), to.size), 0);
    ASSERT_GT(::send(stranger.get(), text.data(), text.size(), MSG_NOSIGNAL), 0);
    std::string rest(1, '\0');
    run_until([&] { return ::recv(stranger.get(), rest.data(), rest.size(), MSG_DONTWAIT) == 0; });
  }
  EXPECT_EQ(right.node->link_context().counters().handshakes_failed, 2U);
  left.send(right.node->id(), "y");
  run_until([&] { return left.delivered.size() == 2; });
}

}  // namespace
}  // namespace peercore::node::testing
