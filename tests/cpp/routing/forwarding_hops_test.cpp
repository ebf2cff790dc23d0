#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "peercore/routing/forwarding.hpp"
#include "routing/forwarding_node.hpp"

namespace peercore::routing {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;
using ::testing::SizeIs;

TEST(ForwardingHops, TellsOnceThatThereIsSomethingToSend) {
  Node node;
  EXPECT_FALSE(node.wants_service());
  node.send(0);
  EXPECT_TRUE(node.wants_service());
  node.send(0);
  EXPECT_FALSE(node.wants_service());
  EXPECT_THAT(node.serve(at(0)), ElementsAre("c"));
  EXPECT_THAT(node.serve(at(0)), IsEmpty()) << "the lane is somebody's";
  node.send(0);
  EXPECT_FALSE(node.wants_service());
  EXPECT_THAT(node.taken("c", 0), SizeIs(3));
  EXPECT_THAT(node.taken("c", 0), IsEmpty());
  node.send(0);
  EXPECT_TRUE(node.wants_service());
}

TEST(ForwardingHops, WhatWasHandedOverLeavesTheQueue) {
  Node node;
  node.way("c", "c");
  const std::string far = node.send(0), near = node.send(0, false, "c");
  EXPECT_THAT(node.taken("c", 0), ElementsAre(far, near));
  node.settle("c", far, HopResponse::accepted, at(0));
  node.settle("c", near, HopResponse::accepted, at(0));
  EXPECT_EQ(node.counters().forwarded, 1U);
  EXPECT_EQ(node.counters().delivered, 1U);
  EXPECT_EQ(node.size(), 0U);
}

TEST(ForwardingHops, AHopThatDoesNotAnswerIsTriedAgainLaterAndLater) {
  Node node;
  const std::string id = node.send(0);
  double now = 0;
  for (const double pause : {1.0, 2.0}) {
    EXPECT_THAT(node.taken("c", now), ElementsAre(id));
    node.settle("c", id, HopResponse::unreachable, at(now));
    EXPECT_THAT(node.taken("c", now), IsEmpty());
    EXPECT_THAT(node.serve(at(now + pause - 0.1)), IsEmpty());
    now += pause;
    node.tick(at(now));
    EXPECT_EQ(node.next_due(at(now)), Seconds{now});
    EXPECT_THAT(node.serve(at(now)), ElementsAre("c"));
  }
  EXPECT_THAT(node.taken("c", now), ElementsAre(id));
  node.settle("c", id, HopResponse::unreachable, at(now));
  EXPECT_EQ(node.counters().failed, 1U) << "after max_retries sends";
  EXPECT_EQ(node.size(), 0U);
}

// Returns the seconds at which the node sends to a hop that is unreachable until `back_at`, and then gives `response`.
std::vector<int> attempts_in_three_minutes(int back_at, HopResponse response, bool confirm) {
  Node node({.max_retries = HopMessage::kNoRetryLimit, .max_accepted_sends = 3});
  node.send(0, confirm);
  std::vector<int> attempts;
  for (int second = 0; second < 180; ++second) {
    node.tick(at(second));
    for (const std::string& id : node.taken("c", second)) {
      attempts.push_back(second);
      node.settle("c", id, second < back_at ? HopResponse::unreachable : response, at(second));
    }
  }
  return attempts;
}

TEST(ForwardingHops, OnlyAcceptedSendsCountTowardsTheirLimit) {
  for (const bool confirm : {false, true}) {
    for (const HopResponse response : {HopResponse::unreachable, HopResponse::declined}) {
      EXPECT_THAT(attempts_in_three_minutes(0, response, confirm), ElementsAre(0, 1, 3, 7, 15, 31, 63, 123));
    }
    EXPECT_THAT(attempts_in_three_minutes(0, HopResponse::refused, confirm), ElementsAre(0));
  }
  EXPECT_THAT(attempts_in_three_minutes(0, HopResponse::accepted_ex, true), ElementsAre(0, 30, 60));
  EXPECT_THAT(attempts_in_three_minutes(10, HopResponse::accepted_ex, true), ElementsAre(0, 1, 3, 7, 15, 45, 75));
}

TEST(ForwardingHops, TellsWhenAHopThatRestsHasSomethingAgain) {
  Node node;
  const std::string id = node.send(0);
  for (const double now : {0.0, 1.0, 3.0}) {
    EXPECT_THAT(node.taken("c", now), ElementsAre(id));
    node.settle("c", id, HopResponse::unreachable, at(now));
  }
  EXPECT_THAT(node.taken("c", 3), IsEmpty()) << "given up";
  EXPECT_THAT(node.serve(at(3)), IsEmpty());
  node.tick(at(3));
  EXPECT_GT(node.next_due(at(3)), Seconds{7});
  node.send(4);
  EXPECT_TRUE(node.wants_service()) << "whoever serves would look again much later";
  EXPECT_THAT(node.serve(at(4)), IsEmpty());
  EXPECT_EQ(node.next_due(at(4)), Seconds{7});
  node.send(5);
  EXPECT_FALSE(node.wants_service());
}

TEST(ForwardingHops, MessagesKeepTheirOrderThroughAnOutage) {
  Node node;
  const std::string first = node.send(0), second = node.send(0), third = node.send(0);
  EXPECT_THAT(node.taken("c", 0, 2), ElementsAre(first, second));
  node.settle("c", first, HopResponse::unreachable, at(0));
  node.settle("c", second, HopResponse::unreachable, at(0));
  EXPECT_THAT(node.taken("c", 1), ElementsAre(first, second, third));
}

TEST(ForwardingHops, AMessageThatIsDeclinedHoldsUpNoOther) {
  Node node;
  const std::string first = node.send(0), second = node.send(0);
  static_cast<void>(node.taken("c", 0, 1));
  node.settle("c", first, HopResponse::declined, at(0));
  EXPECT_THAT(node.taken("c", 0), ElementsAre(second));
  EXPECT_THAT(node.taken("c", 0.5), IsEmpty());
  EXPECT_THAT(node.serve(at(0.5)), IsEmpty());
  EXPECT_THAT(node.serve(at(1)), ElementsAre("c"));
  EXPECT_THAT(node.taken("c", 1), ElementsAre(first));
  node.settle("c", first, HopResponse::refused, at(1));
  EXPECT_EQ(node.counters().failed, 1U);
}

TEST(ForwardingHops, GoesRoundAHopThatDoesNotAnswerAndBackOnceItDoes) {
  Node node;
  node.way("d", "x", 5);
  const std::string id = node.send(0);
  static_cast<void>(node.taken("c", 0));
  node.settle("c", id, HopResponse::unreachable, at(0));
  EXPECT_THAT(node.taken("x", 0), ElementsAre(id));
  const std::string later = node.send(2);
  EXPECT_THAT(node.taken("c", 2), ElementsAre(later));
}

TEST(ForwardingHops, WhatWaitsForAHopThatDoesNotAnswerGoesRoundItToo) {
  Node node;
  node.way("d", "x", 5);
  const std::string first = node.send(0), second = node.send(0), third = node.send(0);
  static_cast<void>(node.taken("c", 0, 1));
  node.settle("c", first, HopResponse::unreachable, at(0));
  EXPECT_THAT(node.taken("x", 0), ElementsAre(first, second, third));
}

TEST(ForwardingHops, AWayThatIsAddedWhileTheBestHopRestsIsTaken) {
  Node node;
  const std::string first = node.send(0), second = node.send(0);
  static_cast<void>(node.taken("c", 0, 1));
  node.settle("c", first, HopResponse::unreachable, at(0));
  node.way("d", "x", 5, 0.5);
  EXPECT_THAT(node.taken("x", 0.5), ElementsAre(first, second));
}

TEST(ForwardingHops, WhereEveryHopRestsTheFirstToBeTriedAgainIsTaken) {
  Node node({.max_retries = 9});
  const std::string id = node.send(0);
  for (const double now : {0.0, 1.0, 3.0}) {
    EXPECT_THAT(node.taken("c", now), ElementsAre(id));
    node.settle("c", id, HopResponse::unreachable, at(now));
  }
  node.way("d", "x", 5, 3);
  EXPECT_THAT(node.taken("x", 3), ElementsAre(id));
  node.settle("x", id, HopResponse::unreachable, at(3));
  EXPECT_THAT(node.taken("x", 4), ElementsAre(id)) << "c rests until 7";
}

TEST(ForwardingHops, AMessageWhoseRouteIsGoneWaitsForAnother) {
  Node node;
  const std::string id = node.send(0);
  node.remove_route("d", at(1));
  EXPECT_THAT(node.taken("c", 1), IsEmpty());
  EXPECT_EQ(node.counters().failed, 0U);
  node.way("d", "x", 1, 2);
  EXPECT_THAT(node.taken("x", 2), ElementsAre(id));
}

TEST(ForwardingHops, MessagesExpireAndAreCounted) {
  Node node;
  node.send(0, true, "d", 5);
  node.remove_route("d", at(0));
  node.tick(at(0));
  EXPECT_EQ(node.next_due(at(0)), Seconds{5});
  node.tick(at(5));
  EXPECT_EQ(node.counters().expired, 1U);
  const auto told = node.confirmations();
  ASSERT_THAT(told, SizeIs(1));
  EXPECT_FALSE(told[0].delivered);
  EXPECT_EQ(told[0].reason, "expired");
}

TEST(ForwardingHops, AnUnconfirmedMessageIsSentAnewUnderAnotherId) {
  Node node({.max_retries = 2});
  const std::string id = node.send(0, true);
  EXPECT_NE(node.take("c", 1, 1000, at(0)).at(0).wire.find(id + "~0"), std::string::npos);
  node.settle("c", id, HopResponse::accepted_ex, at(0));
  node.tick(at(29));
  EXPECT_THAT(node.taken("c", 29), IsEmpty());
  node.tick(at(30));
  EXPECT_NE(node.take("c", 1, 1000, at(30)).at(0).wire.find(id + "~1"), std::string::npos);
  node.settle("c", id, HopResponse::accepted_ex, at(30));
  node.tick(at(60));
  EXPECT_EQ(node.confirmations().at(0).reason, "unconfirmed");
  EXPECT_EQ(node.size(), 0U);
}

TEST(ForwardingHops, AnAnswerOfAV12DestinationIsItsConfirmation) {
  Node node;
  node.way("c", "c");
  const std::string id = node.send(0, true, "c");
  static_cast<void>(node.taken("c", 0));
  node.settle("c", id, HopResponse::accepted, at(0));
  EXPECT_TRUE(node.confirmations().at(0).delivered);
}

TEST(ForwardingHops, TheLastNativeNodeConfirmsForAV12Destination) {
  Node node;
  node.way("c", "c");
  HopMessage message = from_a("00000000000000aa~0", "c");
  EXPECT_EQ(node.receive(message, "a", at(0)), Arrival::queued);
  static_cast<void>(node.taken("c", 0));
  node.settle("c", "00000000000000aa~0", HopResponse::accepted, at(0));
  const auto confirmation = node.take("a", 1, 1000, at(0));
  ASSERT_THAT(confirmation, SizeIs(1));
  EXPECT_NE(confirmation[0].wire.find(R"("original_sender": "c")"), std::string::npos);
}

TEST(ForwardingHops, AnAbandonedLaneIsServedAgain) {
  Node node;
  const std::string id = node.send(0);
  EXPECT_THAT(node.serve(at(0)), SizeIs(1));
  static_cast<void>(node.taken("c", 0));
  node.release("c", at(0));
  EXPECT_THAT(node.serve(at(0)), ElementsAre("c"));
  EXPECT_THAT(node.taken("c", 0), ElementsAre(id));
  EXPECT_EQ(node.find(id)->retry_count, 1);
}

TEST(ForwardingHops, WhenNobodyServesAnyMoreEveryLaneIsServedAgain) {
  Node node;
  node.way("e", "x");
  const std::string near = node.send(0), far = node.send(0, false, "e");
  EXPECT_THAT(node.serve(at(0)), ElementsAre("c", "x"));
  EXPECT_THAT(node.taken("x", 0), ElementsAre(far));
  node.release_all(at(0));
  EXPECT_THAT(node.serve(at(0)), ElementsAre("c", "x"));
  EXPECT_THAT(node.taken("c", 0), ElementsAre(near));
  EXPECT_THAT(node.taken("x", 0), ElementsAre(far));
}

TEST(ForwardingHops, WhatWasSentOutOfItsTurnGoesAgainToo) {
  Node node;
  std::string hop;
  const std::string id = node.send(0);
  EXPECT_TRUE(node.take_one(id, hop, at(0)));
  node.release_all(at(0));
  EXPECT_THAT(node.serve(at(0)), ElementsAre("c"));
  EXPECT_THAT(node.taken("c", 0), ElementsAre(id));
}

TEST(ForwardingHops, ShowsWhatComesNext) {
  Node node;
  const std::string first = node.send(0), second = node.send(0);
  EXPECT_THAT(node.serve(at(0)), SizeIs(1));
  EXPECT_EQ(node.first_waiting("c", at(0)), first);
  std::string hop;
  EXPECT_TRUE(node.take_one(first, hop, at(0)));
  EXPECT_EQ(node.first_waiting("c", at(0)), second);
  node.settle("c", first, HopResponse::unreachable, at(0));
  EXPECT_EQ(node.first_waiting("c", at(0)), std::nullopt);
  EXPECT_THAT(node.serve(at(1)), ElementsAre("c")) << "the lane was given back";
}

TEST(ForwardingHops, TakesOneOutOfItsTurn) {
  Node node;
  std::string hop;
  node.send(0);
  const std::string second = node.send(0);
  EXPECT_EQ(node.take_one(second, hop, at(0))->id, second);
  EXPECT_EQ(hop, "c");
  EXPECT_FALSE(node.take_one("unknown", hop, at(0)));
  node.remove_route("d", at(0));
  EXPECT_FALSE(node.take_one(second, hop, at(0)));
  EXPECT_FALSE(node.take_one(second, hop, at(9999)));
  EXPECT_EQ(node.counters().expired, 1U);
}

TEST(ForwardingHops, WhatWasSentIsSentAnewThoughItWasAskedForWhileNoRouteWasThere) {
  Node node;
  std::string hop;
  const std::string id = node.send(0, true);
  EXPECT_THAT(node.taken("c", 0), ElementsAre(id));
  node.settle("c", id, HopResponse::accepted_ex, at(0));
  node.remove_route("d", at(1));
  EXPECT_FALSE(node.take_one(id, hop, at(1)));
  node.way("d", "c", 1, 2);
  node.tick(at(31));
  EXPECT_THAT(node.taken("c", 31), ElementsAre(id));
}

TEST(ForwardingHops, AMessageWhoseWayHasAgedIsNotShownForEver) {
  Node node({.route_max_age = Seconds{60}});
  HopMessage message = from_a();
  ASSERT_EQ(node.receive(message, "a", at(0)), Arrival::queued);
  node.way("d", "a", 2, 50);  // leads back to where the message comes from
  node.tick(at(61));
  const std::optional<std::string> id = node.first_waiting("c", at(61));
  ASSERT_TRUE(id);
  std::string hop;
  EXPECT_FALSE(node.take_one(*id, hop, at(61)));
  EXPECT_EQ(node.first_waiting("c", at(61)), std::nullopt);
}

TEST(ForwardingHops, V12TriesOnceAndKeepsWhatItSent) {
  Node node({.keep_forwarded = true, .single_attempt = true, .v1_2 = true});
  const std::string sent = node.send(0), lost = node.send(0);
  static_cast<void>(node.taken("c", 0));
  node.settle("c", sent, HopResponse::accepted, at(0));
  node.settle("c", lost, HopResponse::unreachable, at(0));
  node.tick(at(100));
  EXPECT_THAT(node.taken("c", 100), IsEmpty());
  EXPECT_EQ(node.find(sent)->status, HopStatus::forwarding);
  EXPECT_EQ(node.find(lost)->status, HopStatus::forwarding);
  node.tick(at(3600));
  EXPECT_EQ(node.size(), 0U);
}

TEST(ForwardingHops, ASendThatWasGivenUpCountsAsNoAttempt) {
  Node node({.max_retries = 1});
  const std::string id = node.send(0);
  for (int i = 0; i < 3; ++i) {
    EXPECT_THAT(node.taken("c", 0), ElementsAre(id));
    node.settle("c", id, HopResponse::unsent, at(0));
  }
  EXPECT_EQ(node.find(id)->retry_count, 0);
}

}  // namespace
}  // namespace peercore::routing
