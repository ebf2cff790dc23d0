#include "peercore/routing/forwarding.hpp"

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "routing/forwarding_node.hpp"

namespace peercore::routing {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::Not;
using ::testing::Pair;
using ::testing::SizeIs;

Arrival arrive(Node& node, HopMessage message, double when = 0, std::string_view sender = "a") {
  return node.receive(message, sender, at(when));
}

TEST(Forwarding, SaysWhyAMessageIsNotTaken) {
  Node node({.max_queue_size = 1});
  EXPECT_EQ(node.refusal("nowhere", 1, at(0)), "no_route");
  EXPECT_EQ(node.refusal("d", 0, at(0)), "ttl");
  EXPECT_EQ(node.refusal("d", 1, at(0)), "");
  node.send(0);
  EXPECT_EQ(node.refusal("d", 1, at(0)), "queue_full");
  EXPECT_EQ(node.counters().refused, 3U);
}

/// Adds the neighbour `hop`, and sends it messages until one is refused. Returns how many were taken.
int fill(Node& node, const std::string& hop) {
  node.way(hop, hop);
  int taken = 0;
  for (; node.refusal(hop, 1, at(0)).empty(); ++taken) {
    node.send(0, false, hop);
  }
  return taken;
}

void respond(Node& node, std::string_view hop, HopResponse response, double when = 0) {
  node.settle(hop, node.taken(hop, when, 1).at(0), response, at(when));
}

TEST(Forwarding, TheBacklogOfAFailingHopBlocksOnlyThatHop) {
  for (const HopResponse response : {HopResponse::unreachable, HopResponse::error, HopResponse::declined}) {
    Node node({.max_queue_size = 5});
    ASSERT_EQ(fill(node, "off"), 5);
    EXPECT_EQ(node.refusal("d", 1, at(0)), "queue_full") << "nothing has failed yet";
    respond(node, "off", response);
    EXPECT_EQ(node.refusal("off", 1, at(0)), "queue_full");
    EXPECT_EQ(arrive(node, from_a()), Arrival::queued);
    EXPECT_EQ(fill(node, "on"), 4);
  }
}

TEST(Forwarding, AHopCountsAgainOnceItHasWorkedOffItsBacklog) {
  Node node({.max_queue_size = 2});
  ASSERT_EQ(fill(node, "off"), 2);
  respond(node, "off", HopResponse::unreachable);
  respond(node, "off", HopResponse::accepted, 10);
  node.send(10);
  EXPECT_EQ(node.refusal("d", 1, at(10)), "");
  respond(node, "off", HopResponse::accepted, 10);
  node.send(10, false, "off");
  EXPECT_EQ(node.refusal("d", 1, at(10)), "queue_full");
}

TEST(Forwarding, MessagesThatHaveLostTheirRouteBlockNoHop) {
  Node node({.max_queue_size = 5});
  ASSERT_EQ(fill(node, "off"), 5);
  node.remove_route("off", at(0));
  EXPECT_EQ(fill(node, "on"), 5);
}

TEST(Forwarding, FailingHopsLeaveAShareOfTheTotalToTheOthers) {
  Node node({.max_queue_size = 100});
  const std::vector<std::string> dead = {"u", "v", "w", "x", "y", "z"};
  for (const std::string& hop : dead) {
    node.way(hop, hop);
    node.send(0, false, hop);
    respond(node, hop, HopResponse::unreachable);
  }
  for (const std::string& hop : dead) {
    fill(node, hop);
  }
  EXPECT_EQ(node.size(), 300U);
  for (const int expected : {50, 25, 13, 6, 3, 2, 1, 0}) {
    const std::string hop = "next " + std::to_string(expected);
    ASSERT_EQ(fill(node, hop), expected) << "a hop that has not failed yet leaves room for another";
    if (expected > 0) {
      respond(node, hop, HopResponse::unreachable);
    }
  }
  EXPECT_EQ(node.size(), 400U);
}

TEST(Forwarding, ASilentHopBlocksOnlyItselfBeforeItsSendHasFailed) {
  Node node({.max_queue_size = 5});
  ASSERT_EQ(fill(node, "off"), 5);
  ASSERT_THAT(node.taken("off", 0, 1), SizeIs(1));
  EXPECT_EQ(node.refusal("d", 1, at(0.5)), "queue_full");
  EXPECT_EQ(node.refusal("d", 1, at(2)), "");
  EXPECT_EQ(node.refusal("off", 1, at(2)), "queue_full");
}

TEST(Forwarding, TheBacklogOfAFailingHopBlocksNoConfirmation) {
  Node node({.max_queue_size = 100});
  ASSERT_EQ(fill(node, "off"), 100);
  respond(node, "off", HopResponse::unreachable);
  ASSERT_EQ(fill(node, "on"), 100);
  respond(node, "on", HopResponse::declined);
  const std::string_view id = "00000000000000aa~0";
  ASSERT_EQ(arrive(node, from_a(id, "b")), Arrival::local);
  node.handled(id, Arrival::local, at(0));
  EXPECT_THAT(node.taken("a", 0), SizeIs(1));
}

TEST(Forwarding, IdsAreSixteenDigitsAndNeverTwiceTheSame) {
  Node node;
  const std::string first = node.send(0);
  EXPECT_NE(first, node.send(0));
  EXPECT_THAT(first, SizeIs(16));
  EXPECT_EQ(first.find_first_not_of("0123456789abcdef"), std::string::npos);
}

TEST(Forwarding, QueuesWhatIsForOthersWithOneMoreHop) {
  Node node;
  EXPECT_EQ(arrive(node, from_a()), Arrival::queued);
  const HopMessage& kept = *node.find("0000000000000001");
  EXPECT_EQ(kept.hop_count, 1);
  EXPECT_EQ(kept.ttl_s, 3599);
  EXPECT_THAT(kept.path, ElementsAre("a"));
  EXPECT_EQ(arrive(node, from_a()), Arrival::duplicate);
  EXPECT_EQ(node.size(), 1U);
}

TEST(Forwarding, DropsWithAReason) {
  Node node({.max_queue_size = 0});
  HopMessage looped = from_a();
  const std::string_view been_here[] = {"a", "b"};
  looped.path = been_here;
  EXPECT_EQ(arrive(node, std::move(looped)), Arrival::loop);
  HopMessage old = from_a();
  old.ttl_s = 0;
  EXPECT_EQ(arrive(node, std::move(old)), Arrival::ttl);
  HopMessage late = from_a();
  late.expires_us = at(-1).wall_us;
  EXPECT_EQ(arrive(node, std::move(late)), Arrival::ttl);
  HopMessage travelled = from_a();
  travelled.hop_count = 10;
  EXPECT_EQ(arrive(node, std::move(travelled)), Arrival::hops);
  EXPECT_EQ(arrive(node, from_a("1", "nowhere")), Arrival::no_route);
  EXPECT_EQ(arrive(node, from_a()), Arrival::queue_full);
  for (const Arrival drop : {Arrival::loop, Arrival::hops, Arrival::no_route, Arrival::queue_full}) {
    EXPECT_EQ(node.counters().arrivals.at(static_cast<std::size_t>(drop)), 1U) << name_of(drop);
  }
  EXPECT_FALSE(node.seen("0000000000000001")) << "what was not kept may come again";
}

TEST(Forwarding, KnowsItsOwnMessagesWhateverPathTheyShow) {
  Node node;
  const std::string waiting = node.send(0);
  EXPECT_EQ(arrive(node, from_a(waiting)), Arrival::duplicate);
  static_cast<void>(node.taken("c", 0));
  node.settle("c", waiting, HopResponse::accepted, at(0));
  EXPECT_EQ(arrive(node, from_a(waiting)), Arrival::duplicate);
  EXPECT_EQ(node.size(), 0U);
}

TEST(Forwarding, GrantsOthersNoMoreLifeAndHopsThanItsOwn) {
  Node node({.default_ttl_s = 60});
  HopMessage greedy = from_a();
  greedy.ttl_s = 1'000'000'000'000;
  greedy.max_hops = 1'000'000;
  EXPECT_EQ(arrive(node, std::move(greedy)), Arrival::queued);
  EXPECT_EQ(node.find("0000000000000001")->max_hops, 10);
  EXPECT_EQ(node.find("0000000000000001")->expires_us, at(60).wall_us);
}

TEST(Forwarding, ALifeOfOneSecondLastsOneSecond) {
  Node node;
  HopMessage brief = from_a();
  brief.ttl_s = 1;
  EXPECT_EQ(arrive(node, std::move(brief)), Arrival::queued);
  EXPECT_THAT(node.taken("c", 0.5), SizeIs(1));
}

TEST(Forwarding, DoesNotSendBackWhereAMessageComesFrom) {
  Node node;
  node.way("e", "a");
  EXPECT_EQ(arrive(node, from_a("1", "e")), Arrival::no_route);
  node.way("e", "x", 9);
  EXPECT_EQ(arrive(node, from_a("1", "e"), 0, "a"), Arrival::queued);
  EXPECT_THAT(node.taken("x", 0), ElementsAre("1"));
}

TEST(Forwarding, DeliversOnceAndConfirmsToWhomeverAsked) {
  Node node;
  EXPECT_EQ(arrive(node, from_a("00000000000000aa~0", "b")), Arrival::local);
  EXPECT_EQ(arrive(node, from_a("00000000000000aa~1", "b")), Arrival::duplicate) << "its handler still runs";
  EXPECT_EQ(node.size(), 0U);
  node.handled("00000000000000aa~0", Arrival::local, at(0));
  EXPECT_EQ(node.counters().delivered, 1U);
  const auto confirmation = node.take("a", 1, 1000, at(0));
  ASSERT_THAT(confirmation, SizeIs(1));
  EXPECT_THAT(confirmation[0].wire,
              HasSubstr(R"("payload": {"type": "multi_hop_confirmation", "message_id": "00000000000000aa"})"));
  EXPECT_EQ(arrive(node, from_a("00000000000000aa~1", "b")), Arrival::duplicate);
  EXPECT_EQ(node.size(), 2U) << "confirmed once more, the first one may be lost";
}

TEST(Forwarding, RemembersAMessageAsLongAsItComesAgain) {
  Node node({.remember = Seconds{100}});
  EXPECT_EQ(arrive(node, from_a("00000000000000aa~0", "b")), Arrival::local);
  node.handled("00000000000000aa~0", Arrival::local, at(0));
  for (const double when : {60, 120, 180, 240}) {
    node.tick(at(when));
    EXPECT_EQ(arrive(node, from_a("00000000000000aa~1", "b"), when), Arrival::duplicate);
  }
}

TEST(Forwarding, TellsOfConfirmationsThatAreToBeSigned) {
  Node node({.sign_confirmations = true});
  node.way("x", "a");
  arrive(node, from_a("00000000000000aa~0", "b"));
  node.handled("00000000000000aa~0", Arrival::local, at(0));
  const std::vector<std::string> answers = node.unsigned_confirmations();
  ASSERT_THAT(answers, SizeIs(1));
  EXPECT_THAT(node.unsigned_confirmations(), IsEmpty());
  node.sign(answers[0], "sealed");
  const auto taken = node.take("a", 1, 1000, at(0));
  ASSERT_THAT(taken, SizeIs(1)) << "it still knows its way back";
  EXPECT_THAT(taken[0].wire, HasSubstr("\"signature\": \"sealed\""));
  EXPECT_THAT(taken[0].wire, HasSubstr("\"via\": [\"a\"]"));
}

TEST(Forwarding, WhatAHandlerDidNotTakeMayComeAgainWhenAConfirmationWasAsked) {
  Node node;
  arrive(node, from_a("00000000000000aa~0", "b"));
  node.handled("00000000000000aa~0", Arrival::handler_error, at(0));
  EXPECT_EQ(node.counters().arrivals.at(static_cast<std::size_t>(Arrival::handler_error)), 1U);
  EXPECT_EQ(node.size(), 0U);
  EXPECT_EQ(arrive(node, from_a("00000000000000aa~1", "b")), Arrival::local);
  arrive(node, from_a("plain", "b"));
  node.handled("plain", Arrival::no_handler, at(0));
  EXPECT_EQ(arrive(node, from_a("plain", "b")), Arrival::duplicate);
}

TEST(Forwarding, OnlyItsDestinationConfirmsAMessage) {
  Node node;
  const std::string id = node.send(0, true);
  EXPECT_FALSE(node.confirm(id, "c", at(1)));
  EXPECT_FALSE(node.confirm("other", "d", at(1)));
  EXPECT_TRUE(node.confirm(id, "d", at(1)));
  EXPECT_FALSE(node.confirm(id, "d", at(1)));
  const auto told = node.confirmations();
  ASSERT_THAT(told, SizeIs(1));
  EXPECT_TRUE(told[0].delivered);
  EXPECT_THAT(node.confirmations(), IsEmpty());
  EXPECT_FALSE(node.confirm(node.send(0), "d", at(1))) << "nobody waits for it";
}

TEST(Forwarding, ConfirmationsFindALittleMoreRoom) {
  Node node({.max_queue_size = 1});
  node.way("a", "a");
  arrive(node, from_a("00000000000000aa~0", "b"));
  node.handled("00000000000000aa~0", Arrival::local, at(0));
  for (int n = 0; n < 100; ++n) {
    EXPECT_EQ(arrive(node, from_a("00000000000000aa~1", "b")), Arrival::duplicate);
  }
  constexpr std::size_t kMax = 1 + Forwarding::kConfirmationsBeyond;
  EXPECT_EQ(node.size(), kMax);
  static_cast<void>(node.taken("a", 0, 1));
  HopMessage returning = from_a("1");
  returning.extension = std::make_unique<HopExtension>(HopExtension{{"c"}, ""});
  EXPECT_EQ(arrive(node, std::move(returning)), Arrival::queue_full);
}

TEST(Forwarding, WhatWasStoredGoesOn) {
  Node before;
  const std::string id = before.send(0, true);
  static_cast<void>(before.taken("c", 0));
  std::string stored;
  before.append_message(id, stored);
  EXPECT_THAT(stored, HasSubstr(id + "~0"));
  Node after;
  const std::string stored_id = id + "~0";
  HopMessage message = from_a(stored_id);
  message.original_sender = "b";
  message.path = {};
  message.status = HopStatus::forwarding;
  message.expires_us = at(3600).wall_us;
  after.restore(std::move(message), at(10));
  const auto taken = after.take("c", 1, 1000, at(10));
  ASSERT_THAT(taken, SizeIs(1));
  EXPECT_EQ(taken[0].id, id);
  EXPECT_THAT(taken[0].wire, Not(HasSubstr(id + "~0"))) << "nodes on the way know that one";
  EXPECT_TRUE(after.confirm(id, "d", at(11)));
}

TEST(Forwarding, WhatCouldNotBeCopiedMayComeAgain) {
  Node node({.has_copies = true});
  EXPECT_EQ(arrive(node, from_a()), Arrival::queued);
  std::string stored;
  node.append_message("0000000000000001", stored);
  EXPECT_THAT(stored, HasSubstr(R"("path": ["a", "b"])"));
  node.withdraw("0000000000000001");
  EXPECT_THAT(node.gone(), IsEmpty());
  EXPECT_EQ(arrive(node, from_a()), Arrival::queued);
}

TEST(Forwarding, AMessageIsADuplicateOnceThereIsACopyOfTheFirst) {
  Node node({.has_copies = true});
  EXPECT_EQ(arrive(node, from_a()), Arrival::queued);
  EXPECT_EQ(arrive(node, from_a()), Arrival::queue_full) << "the first may still be withdrawn";
  node.copied("0000000000000001", at(0));
  EXPECT_EQ(arrive(node, from_a()), Arrival::duplicate);
}

TEST(Forwarding, AMessageIsSentOnceThereIsACopyWhichIsOfNoUseWhenItHasGoneOn) {
  for (const bool keep : {false, true}) {
    Node node({.has_copies = true, .keep_forwarded = keep});
    const std::string first = node.send(0);
    const std::string second = node.send(0);
    node.way("d", "e", 0.5);
    std::string hop;
    EXPECT_FALSE(node.take_one(first, hop, at(1)));
    node.copied(second, at(1));
    EXPECT_THAT(node.serve(at(1)), ElementsAre("e"));
    EXPECT_THAT(node.taken("e", 1), ElementsAre(second));
    EXPECT_THAT(node.gone(), IsEmpty());
    node.settle("e", second, HopResponse::accepted, at(1));
    EXPECT_THAT(node.gone(), ElementsAre(Pair(second, HopStatus::delivered)));
    node.tick(at(4000));
    node.copied(first, at(4000));
    node.tick(at(4100));
    EXPECT_THAT(node.gone(), ElementsAre(Pair(first, HopStatus::expired))) << "before it was copied";
  }
}

TEST(Forwarding, SignaturesTravelWithTheDeadlineTheyCover) {
  Node node;
  const std::string id = node.send(0);
  node.sign(id, "sig");
  EXPECT_EQ(node.find(id)->extension->signature, "sig");
  HopMessage signed_one = from_a();
  signed_one.expires_us = at(1e6).wall_us;
  signed_one.extension = std::make_unique<HopExtension>(HopExtension{{}, "sig"});
  EXPECT_EQ(arrive(node, std::move(signed_one)), Arrival::queued);
  EXPECT_EQ(node.find("0000000000000001")->expires_us, at(1e6).wall_us);
}

}  // namespace
}  // namespace peercore::routing
