#include "peercore/routing/route_cache.hpp"

#include "gtest/gtest.h"

namespace peercore::routing {
namespace {

Moment at(double seconds) { return {Seconds{seconds}, static_cast<std::int64_t>(seconds * 1e6)}; }

Route way(std::string hop, double metric) {
  Route route;
  route.next_hop = std::move(hop);
  route.metric = metric;
  return route;
}

TEST(RouteCache, FindsTheBestWayAndKeepsTheOthers) {
  RouteCache routes;
  EXPECT_TRUE(routes.add("d", way("b", 3), at(0)));
  EXPECT_TRUE(routes.add("d", way("c", 1), at(0)));
  EXPECT_EQ(routes.find("d")->next_hop, "c");
  EXPECT_EQ(routes.choose("d", [](const Route& route) { return route.next_hop != "c"; })->next_hop, "b");
  EXPECT_EQ(routes.choose("d", [](const Route&) { return false; }), nullptr);
  EXPECT_EQ(routes.find("e"), nullptr);
  EXPECT_EQ(routes.size(), 1U);
}

TEST(RouteCache, AHopsNewestWordHoldsAlsoWhenItIsWorse) {
  RouteCache routes;
  routes.add("d", way("b", 1), at(0));
  routes.add("d", way("b", 5), at(10));
  EXPECT_EQ(routes.find("d")->metric, 5);
  EXPECT_EQ(routes.find("d")->updated_us, 10'000'000);
}

TEST(RouteCache, AnEqualMetricOfAnotherHopDoesNotReplace) {
  RouteCache routes;
  routes.add("d", way("b", 2), at(0));
  routes.add("d", way("c", 2), at(1));
  EXPECT_EQ(routes.find("d")->next_hop, "b");
}

TEST(RouteCache, AnAgedWayGivesWayToAWorseOne) {
  RouteCache routes(Seconds{60});
  routes.add("d", way("b", 1), at(0));
  routes.add("d", way("c", 9), at(61));
  EXPECT_EQ(routes.find("d")->next_hop, "c");
}

TEST(RouteCache, UseKeepsAWayYoungAndTheOnlyOneStays) {
  RouteCache routes(Seconds{60});
  routes.add("d", way("b", 1), at(0));
  routes.add("d", way("c", 2), at(0));
  routes.add("e", way("b", 1), at(0));
  routes.confirm("d", "c", at(50));
  routes.age(at(61));
  EXPECT_EQ(routes.find("d")->next_hop, "c");
  EXPECT_NE(routes.find("e"), nullptr);
}

TEST(RouteCache, WhatWasLearntIsGoodUntilItIsTakenBack) {
  RouteCache routes(Seconds{60});
  Route learnt = way("b", 1);
  learnt.learnt = true;
  routes.add("d", std::move(learnt), at(0));
  routes.add("d", way("c", 9), at(61));
  routes.age(at(62));
  EXPECT_EQ(routes.find("d")->next_hop, "b");
}

TEST(RouteCache, KeepsAsManyWaysAsItMay) {
  RouteCache routes;
  for (int i = 0; i < 6; ++i) {
    EXPECT_EQ(routes.add("d", way(std::string("hop").append(std::to_string(i)), i), at(0)),
              i < static_cast<int>(RouteCache::kMaxRoutes));
  }
  EXPECT_TRUE(routes.add("d", way("best", -1), at(0)));
  EXPECT_EQ(routes.all().at("d").size(), RouteCache::kMaxRoutes);
}

TEST(RouteCache, V12ReplacesByStrictlyBetterOnesOnly) {
  RouteCache routes(Seconds{60}, true);
  routes.add("d", way("b", 2), at(0));
  EXPECT_FALSE(routes.add("d", way("b", 2), at(99)));
  EXPECT_TRUE(routes.add("d", way("c", 1), at(99)));
  EXPECT_EQ(routes.all().at("d").size(), 1U);
}

TEST(RouteCache, RemovesADestination) {
  RouteCache routes;
  routes.add("d", way("b", 2), at(0));
  EXPECT_TRUE(routes.remove("d"));
  EXPECT_FALSE(routes.remove("d"));
  EXPECT_EQ(routes.find("d"), nullptr);
}

TEST(RouteCache, WhatWasLearntIsTakenBackAndWhatWasAddedStays) {
  RouteCache routes;
  Route learnt = way("b", 2);
  learnt.learnt = true;
  EXPECT_TRUE(routes.add("d", learnt, at(0)));
  EXPECT_TRUE(routes.add("d", way("c", 3), at(0)));
  EXPECT_FALSE(routes.withdraw("d", "c"));
  EXPECT_TRUE(routes.withdraw("d", "b"));
  EXPECT_FALSE(routes.withdraw("d", "b"));
  EXPECT_EQ(routes.find("d")->next_hop, "c");

  learnt.next_hop = "c";
  learnt.metric = 1;
  EXPECT_FALSE(routes.add("d", learnt, at(1))) << "the application's word about this hop stands";
  EXPECT_EQ(routes.find("d")->metric, 3);

  EXPECT_TRUE(routes.add("e", learnt, at(1)));
  EXPECT_TRUE(routes.withdraw("e", "c"));
  EXPECT_EQ(routes.find("e"), nullptr);
  EXPECT_FALSE(routes.withdraw("e", "c"));
}

}  // namespace
}  // namespace peercore::routing
