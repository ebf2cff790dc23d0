#include "peercore/node/ways.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>
#include <vector>

namespace peercore::node {
namespace {

Endpoint endpoint_at(const char* text) { return Endpoint::parse_any(text).value(); }

TEST(WaysTest, TriesAddedByRankThenLearnedInTheirOrderThenStartsOver) {
  Ways ways;
  ways.set(Ways::Origin::hint, {endpoint_at("memory://hint")});
  ways.set(Ways::Origin::found, {endpoint_at("relay://found:1"), endpoint_at("ws://found"), endpoint_at("tcp://f:1")});
  ways.set(Ways::Origin::added, {endpoint_at("nats://added"), endpoint_at("pipe://added")});
  std::vector<std::string> tried;
  while (tried.size() < 7) {
    const Endpoint next = ways.next().value_or(Endpoint{});
    tried.push_back(next.text());
    ways.on_failed(next, Seconds{0});
  }
  EXPECT_THAT(tried, ::testing::ElementsAre("pipe://added", "nats://added", "ws://found", "tcp://f:1",
                                            "relay://found:1", "memory://hint", "pipe://added"));
}

TEST(WaysTest, RanksTheSchemes) {
  EXPECT_LT(rank_of("tcp"), rank_of("quic"));
  EXPECT_LT(rank_of("quic"), rank_of("ws"));
  EXPECT_LT(rank_of("wss"), rank_of("turn"));
  EXPECT_LT(rank_of("turn"), rank_of("nats"));
  EXPECT_LT(rank_of("nats"), rank_of("relay"));
}

TEST(WaysTest, AHintCannotRemoveAnAddedAddress) {
  Ways ways;
  const Endpoint added = endpoint_at("tcp://added:1");
  ways.set(Ways::Origin::added, {added});
  EXPECT_FALSE(ways.set(Ways::Origin::hint, {added}));
  EXPECT_FALSE(ways.set(Ways::Origin::hint, {}));
  EXPECT_EQ(ways.next(), added);
}

TEST(WaysTest, ProbesAFailingWayWithBackoff) {
  Ways ways;
  const Endpoint direct = endpoint_at("tcp://direct:1");
  const Route relayed{"relay", endpoint_at("relay://far:1")};
  ways.set(Ways::Origin::added, {direct, endpoint_at("relay://far:1")});
  std::vector<int> times;
  for (int now = 0; now < 30; ++now) {
    for (const Endpoint& due : ways.take_due_probes(relayed, Seconds{now})) {
      times.push_back(now);
      ways.on_failed(due, Seconds{now});
    }
  }
  EXPECT_THAT(times, ::testing::ElementsAre(0, 1, 3, 7, 15, 23));
  EXPECT_FALSE(ways.better_than(relayed));
  ways.on_probed(direct, Seconds{1});
  EXPECT_EQ(ways.better_than(relayed), direct);
}

}  // namespace
}  // namespace peercore::node
