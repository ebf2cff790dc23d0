#include "peercore/routing/route_learning.hpp"

#include <cmath>

#include "gmock/gmock.h"
#include "gtest/gtest.h"

namespace peercore::routing {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;
using ::testing::SizeIs;

constexpr Seconds kFast{0.010};

Advertisement says(std::vector<AdvertisedRoute> routes) { return {std::move(routes), {}}; }

/// "d over b", "d lost over b"
std::vector<std::string> changes(RouteLearning& node) {
  std::vector<std::string> texts;
  for (const LearntRoute& change : node.changes()) {
    texts.push_back(change.destination + (std::isinf(change.metric) ? " lost over " : " over ") + change.next_hop);
  }
  return texts;
}

const AdvertisedRoute* line_of(const Advertisement& said, std::string_view destination) {
  for (const AdvertisedRoute& route : said.routes) {
    if (route.destination == destination) {
      return &route;
    }
  }
  return nullptr;
}

TEST(RouteLearning, TakesTheNearestWayAndTellsWhatItCosts) {
  RouteLearning node("a");
  node.exchanged("b", kFast, Seconds{0});
  node.exchanged("c", Seconds{0.1}, Seconds{0});
  EXPECT_TRUE(node.receive("c", says({{"c", 1, 0}, {"d", 1, 5}}), Seconds{0}));
  EXPECT_TRUE(node.receive("b", says({{"b", 1, 0}, {"d", 1, 5}}), Seconds{0}));
  EXPECT_THAT(changes(node), ElementsAre("c over c", "d over c", "b over b", "d lost over c", "d over b"));
  EXPECT_TRUE(node.urgent());
  EXPECT_FALSE(node.urgent());

  const Advertisement told = node.advertise("x", Seconds{1});
  EXPECT_EQ(line_of(told, "a")->metric, 0);
  EXPECT_GT(line_of(told, "d")->metric, 5);
  EXPECT_LT(line_of(told, "d")->metric, 25);
  EXPECT_THAT(told.wanted, IsEmpty());
}

TEST(RouteLearning, ANextHopIsToldThatItsOwnRoutesEndHere) {
  RouteLearning node("a");
  node.receive("b", says({{"b", 1, 0}, {"d", 1, 5}}), Seconds{0});
  const Advertisement told = node.advertise("b", Seconds{1});
  EXPECT_TRUE(std::isinf(line_of(told, "d")->metric));
  EXPECT_EQ(line_of(told, "b"), nullptr);
}

TEST(RouteLearning, AWayThatMayLeadBackHereIsNotTakenUntilTheDestinationSaysMore) {
  RouteLearning node("a");
  node.receive("b", says({{"d", 7, 5}}), Seconds{0});
  static_cast<void>(node.advertise("c", Seconds{1}));
  // c heard of d from this node, and offers it back as it loses its way over b.
  node.receive("c", says({{"d", 7, 40}}), Seconds{2});
  node.receive("b", says({{"d", 7, kUnreachable}}), Seconds{3});
  EXPECT_THAT(changes(node), ElementsAre("d over b", "d lost over b"));
  EXPECT_THAT(node.advertise("c", Seconds{4}).wanted, ElementsAre(std::pair<std::string, std::uint64_t>("d", 8)));

  node.receive("c", says({{"d", 8, 40}}), Seconds{5});
  EXPECT_THAT(changes(node), ElementsAre("d over c"));
  EXPECT_THAT(node.advertise("b", Seconds{6}).wanted, IsEmpty());
}

TEST(RouteLearning, GivesOutANewSequenceNumberWhenItIsAskedFor) {
  RouteLearning node("d");
  const std::uint64_t before = line_of(node.advertise("b", Seconds{0}), "d")->sequence;
  node.receive("b", {{}, {{"d", before + 17}}}, Seconds{1});
  EXPECT_TRUE(node.urgent());
  EXPECT_EQ(line_of(node.advertise("b", Seconds{1}), "d")->sequence, before + 17);
  node.receive("b", {{}, {{"d", 1}}}, Seconds{2});
  EXPECT_EQ(line_of(node.advertise("b", Seconds{2}), "d")->sequence, before + 17) << "never goes back";
}

TEST(RouteLearning, PassesOnWhatOthersAskForOnce) {
  RouteLearning node("a");
  node.receive("b", says({{"d", 3, 5}}), Seconds{0});
  static_cast<void>(node.urgent());
  node.receive("c", {{}, {{"d", 4}}}, Seconds{1});
  EXPECT_TRUE(node.urgent());
  EXPECT_THAT(node.advertise("b", Seconds{1}).wanted, SizeIs(1));
  node.receive("c", {{}, {{"d", 4}}}, Seconds{2});
  EXPECT_FALSE(node.urgent()) << "it is on its way";
  node.receive("c", {{}, {{"d", 3}}}, Seconds{3});
  EXPECT_TRUE(node.urgent()) << "this number is here already";
  node.receive("c", {{}, {{"nobody", 9}}}, Seconds{3});
  EXPECT_EQ(node.destinations(), 1U);
}

TEST(RouteLearning, ASilentNeighbourIsGivenUp) {
  RouteLearning node("a", {.hold = Seconds{30}});
  node.receive("b", says({{"d", 1, 5}}), Seconds{0});
  node.tick(Seconds{30});
  EXPECT_EQ(node.neighbours(), 1U);
  node.tick(Seconds{31});
  EXPECT_EQ(node.neighbours(), 0U);
  EXPECT_THAT(changes(node), ElementsAre("d over b", "d lost over b"));
  EXPECT_EQ(node.destinations(), 1U) << "what was told of it is still about";
  node.tick(Seconds{200});
  EXPECT_EQ(node.destinations(), 0U);
}

TEST(RouteLearning, AWayThatIsNotToldOfAnyMoreEnds) {
  RouteLearning node("a", {.hold = Seconds{30}});
  node.receive("b", says({{"d", 1, 5}, {"e", 1, 5}}), Seconds{0});
  node.receive("b", says({{"e", 1, 5}}), Seconds{25});
  node.tick(Seconds{40});
  EXPECT_THAT(changes(node), ElementsAre("d over b", "e over b", "d lost over b"));
}

TEST(RouteLearning, TheThirdFailureInARowGivesANeighbourUp) {
  RouteLearning node("a");
  node.receive("b", says({{"d", 1, 5}}), Seconds{0});
  node.exchanged("b", {}, Seconds{1});
  node.exchanged("b", {}, Seconds{2});
  node.exchanged("b", kFast, Seconds{3});
  node.exchanged("b", {}, Seconds{4});
  node.exchanged("b", {}, Seconds{5});
  EXPECT_EQ(node.neighbours(), 1U);
  node.exchanged("b", {}, Seconds{6});
  EXPECT_EQ(node.neighbours(), 0U);
  EXPECT_EQ(changes(node).back(), "d lost over b");
}

TEST(RouteLearning, NeighboursThatAreNotThereAreNoNews) {
  RouteLearning node("a");
  for (int i = 0; i < 10; ++i) {
    node.exchanged("b", {}, Seconds{1.0 * i});
    EXPECT_FALSE(node.urgent());
  }
  EXPECT_EQ(node.neighbours(), 0U);
  node.receive("b", says({}), Seconds{10});
  EXPECT_TRUE(node.urgent()) << "it is there now, and has to hear of this node";
  node.receive("b", says({}), Seconds{11});
  EXPECT_FALSE(node.urgent());
}

TEST(RouteLearning, LossAndTimeMakeALinkDearer) {
  RouteLearning node("a");
  node.receive("b", says({{"d", 1, 5}}), Seconds{0});
  const double before = line_of(node.advertise("x", Seconds{0}), "d")->metric;
  for (int i = 0; i < 20; ++i) {
    node.exchanged("b", Seconds{0.2}, Seconds{1.0 + i});
  }
  const double slow = line_of(node.advertise("x", Seconds{30}), "d")->metric;
  EXPECT_GT(slow, before + 100);
  for (int i = 0; i < 10; ++i) {
    node.exchanged("b", {}, Seconds{31.0 + i});
    node.exchanged("b", Seconds{0.2}, Seconds{31.5 + i});
  }
  EXPECT_GT(line_of(node.advertise("x", Seconds{50}), "d")->metric, slow * 1.25);
}

TEST(RouteLearning, ALinkThatIsSlowerNowCanWaitToBeTold) {
  RouteLearning node("a");
  node.receive("b", says({{"d", 1, 5}}), Seconds{0});
  node.exchanged("b", kFast, Seconds{0});
  EXPECT_TRUE(node.urgent());
  for (int i = 1; i < 20; ++i) {
    node.exchanged("b", Seconds{0.2}, Seconds{1.0 * i});
  }
  EXPECT_GT(line_of(node.advertise("x", Seconds{20}), "d")->metric, 100);
  EXPECT_FALSE(node.urgent());
  node.receive("b", says({{"d", 1, kUnreachable}}), Seconds{20});
  EXPECT_TRUE(node.urgent());
}

TEST(RouteLearning, ANeighbourThatWasWaitedForOnceIsNoLongWay) {
  RouteLearning node("a");
  node.exchanged("b", Seconds{3}, Seconds{0});  // it had to start
  node.receive("b", says({{"b", 1, 0}}), Seconds{0});
  node.receive("c", says({{"b", 1, 5}}), Seconds{0});
  EXPECT_THAT(changes(node), ElementsAre("b over b", "b lost over b", "b over c"));
  node.exchanged("b", Seconds{0.001}, Seconds{10});
  EXPECT_THAT(changes(node), ElementsAre("b lost over c", "b over b"));
}

TEST(RouteLearning, RefusesWhatCannotBe) {
  RouteLearning node("a", {.max_destinations = 2, .max_neighbours = 1});
  EXPECT_FALSE(node.receive("", says({}), Seconds{0}));
  EXPECT_FALSE(node.receive("a", says({}), Seconds{0})) << "nobody is his own neighbour";
  EXPECT_FALSE(node.receive(std::string(RouteLearning::kMaxIdBytes + 1, 'x'), says({}), Seconds{0}));
  EXPECT_TRUE(node.receive("b",
                           says({{"", 1, 1},
                                 {std::string(RouteLearning::kMaxIdBytes + 1, 'x'), 1, 1},
                                 {"d", RouteLearning::kLastSequence + 1, 1},
                                 {"d", 1, -1},
                                 {"d", 1, std::nan("")},
                                 {"a", 99, 1}}),
                           Seconds{0}));
  EXPECT_EQ(node.refused(), 5U);
  EXPECT_EQ(node.destinations(), 0U);
  EXPECT_FALSE(node.receive("c", says({{"d", 1, 1}}), Seconds{0}));
  node.receive("b", says({{"d", 1, 1}, {"e", 1, 1}, {"f", 1, 1}}), Seconds{0});
  EXPECT_EQ(node.destinations(), 2U);
  EXPECT_EQ(node.refused(), 6U);
  node.receive("b", {{}, {{"d", RouteLearning::kLastSequence + 1}}}, Seconds{0});
  EXPECT_EQ(node.refused(), 7U);
}

}  // namespace
}  // namespace peercore::routing
