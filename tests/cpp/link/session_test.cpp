#include "peercore/link/session.hpp"

#include <gtest/gtest.h>

#include <memory>
#include <string>
#include <vector>

#include "link/test_node.hpp"

namespace peercore::link {
namespace {

using testing::Kept;
using testing::one_way;
using testing::TestPair;

Settings small_queue() {
  Settings settings;
  settings.max_queue_bytes = kSmallMessage;
  settings.compress_from = 0;
  return settings;
}

TEST(SessionTest, TakesAsMuchAsItMayHold) {
  TestPair pair(small_queue());
  Session& session = pair.left.session();
  EXPECT_TRUE(session.can_take(kMaxPayloadBytes)) << "one message always, or it could never be sent";
  const std::string payload(1000, 'x');
  int taken = 0;
  while (session.can_take(payload.size())) {
    ASSERT_TRUE(session.send(one_way("t", payload)).ok());
    ++taken;
  }
  EXPECT_GT(taken, 60);
  const Result<Place> refused = session.send(one_way("t", payload));
  ASSERT_FALSE(refused);
  EXPECT_EQ(refused.error().code, Errc::link_queue_full);
  pair.run();
  pair.now += Seconds{1};
  pair.run();
  EXPECT_EQ(session.waiting_bytes(), 0U);
  EXPECT_EQ(pair.right.received, static_cast<std::uint64_t>(taken));
}

TEST(SessionTest, SendersThatCannotWaitHaveTheirBacklogCompressed) {
  const std::string payload(10'000, 'x');
  const auto fitting = [&](bool senders_wait, bool sender_waits) {
    TestPair pair({.max_queue_bytes = 200'000, .senders_wait = senders_wait});
    pair.run();
    Message message = one_way("t", payload);
    message.sender_waits = sender_waits;
    std::size_t taken = 0;
    while (taken < 100 && pair.left.session().send(message).ok()) {
      ++taken;
    }
    pair.run();
    EXPECT_EQ(pair.right.messages, std::vector<Kept>(taken, Kept(message)));
    return taken;
  };
  EXPECT_EQ(fitting(true, true), 19U);
  EXPECT_EQ(fitting(false, true), 100U);
  EXPECT_EQ(fitting(true, false), 100U);
}

const Message kCharge{MessageKind::request, 7, "charge", "once"};

bool is_withdrawn(const Kept& message) { return message.kind == MessageKind::failure && message.request_id == 0; }

TEST(SessionTest, WithdrawsASentMessageWhereverItsHeadLies) {
  const std::string large(3000, 'x');  // such a one is copied across the end of a block, and of a record
  for (std::size_t before = Block::kBytes - 24; before < Block::kBytes + 8; ++before) {
    TestPair pair(small_queue());
    pair.run();
    Session& session = pair.left.session();
    ASSERT_TRUE(session.send(one_way("t", std::string(before, 'b'))).ok());
    const Place place = session.send(one_way("t", large)).value();
    ASSERT_TRUE(session.send(kCharge).ok());
    pair.left_link->sent(pair.left_link->output(pair.now).size());  // and lost on the way
    EXPECT_FALSE(session.cancel(place));
    session.withdraw(place);
    pair.disconnect();
    pair.connect();
    pair.run();
    ASSERT_EQ(pair.right.messages.size(), 3U);
    EXPECT_EQ(pair.right.messages[0].payload, std::string(before, 'b'));
    EXPECT_TRUE(is_withdrawn(pair.right.messages[1]));
    EXPECT_EQ(pair.right.messages[2], Kept(kCharge));
  }
}

TEST(SessionTest, ACancelledMessageTakesNoneOfTheLine) {
  TestPair pair({.compress_from = 0});
  Session& session = pair.left.session();
  const std::string large(50'000, 'x');
  EXPECT_TRUE(session.cancel(session.send(one_way("t", large)).value()));
  EXPECT_EQ(session.waiting_bytes(), 0U) << "nothing was before it";
  ASSERT_TRUE(session.send(kCharge).ok());
  EXPECT_TRUE(session.cancel(session.send(one_way("t", large)).value()));
  ASSERT_TRUE(session.send(kCharge, {.awaited = true}).ok());
  pair.run();
  EXPECT_EQ(pair.right.messages, std::vector(2, Kept(kCharge)));
  EXPECT_LT(session.traffic().sent, 1000U);
  EXPECT_EQ(session.waiting_bytes(), 0U);
}

TEST(SessionTest, WhatWasWithdrawnIsNotRepeatedOverTheNextLink) {
  TestPair pair;
  pair.run();
  Session& session = pair.left.session();
  const Place place = session.send(kCharge).value();
  EXPECT_FALSE(session.was_transmitted(place));
  pair.left_link->sent(pair.left_link->output(pair.now).size());  // and lost on the way
  EXPECT_TRUE(session.was_transmitted(place));
  session.withdraw(place);
  pair.disconnect();
  EXPECT_FALSE(session.was_transmitted(place));
  pair.connect();
  pair.run();
  ASSERT_EQ(pair.right.messages.size(), 1U);
  EXPECT_TRUE(is_withdrawn(pair.right.messages[0]));
}

TEST(SessionTest, APlaceFromBeforeARenewalWithdrawsNothing) {
  TestPair pair;
  Session& session = pair.left.session();
  const Place old = session.send(kCharge).value();
  session.renew({9});
  ASSERT_TRUE(session.send(kCharge).ok());
  session.withdraw(old);
  pair.run();
  EXPECT_EQ(pair.right.messages, std::vector{Kept(kCharge)});
}

TEST(SessionTest, KnowsWhenALittleMoreCanWait) {
  TestPair pair(small_queue());
  pair.run();
  Session& session = pair.left.session();
  EXPECT_FALSE(session.should_coalesce());
  ASSERT_TRUE(session.send(one_way("t", "first")));
  EXPECT_FALSE(session.should_coalesce()) << "nothing is under way that could take it along";
  pair.left_link->sent(pair.left_link->output(pair.now).size());
  ASSERT_TRUE(session.send(one_way("t", "second")));
  EXPECT_TRUE(session.should_coalesce());
  ASSERT_TRUE(session.send(one_way("t", std::string(8192, 'x'))));
  EXPECT_FALSE(session.should_coalesce()) << "enough for a record of its own";
}

TEST(SessionTest, UrgentMessagesFindRoomWhereOthersDoNot) {
  TestPair pair(small_queue());
  Session& session = pair.left.session();
  const std::string payload(1000, '\x01');
  while (session.send(one_way("t", payload))) {
  }
  const Result<Place> urgent = session.send({MessageKind::one_way, 0, "t", payload, Priority::critical});
  ASSERT_TRUE(urgent);
  EXPECT_EQ(urgent.value().lane, Lane::urgent);
  while (session.send({MessageKind::one_way, 0, "t", payload, Priority::critical})) {
  }
  EXPECT_FALSE(session.can_take(payload.size(), Priority::critical)) << "it has an end there too";
  EXPECT_FALSE(session.can_take(payload.size()));
}

TEST(SessionTest, ALargeCriticalMessageHasALaneOfItsOwn) {
  TestPair pair;
  const std::string payload(kSmallMessage, 'x');
  EXPECT_EQ(pair.left.session().send({MessageKind::one_way, 0, "t", payload, Priority::critical}).value().lane,
            Lane::urgent_large);
}

TEST(SessionTest, RefusesWhatCannotBeSent) {
  TestPair pair;
  Session& session = pair.left.session();
  const auto code = [&](const Message& message, const SendOptions& options = {}) {
    const Result<Place> place = session.send(message, options);
    return place ? Errc{} : place.error().code;
  };
  EXPECT_EQ(code(one_way(std::string(kMaxTypeBytes + 1, 't'), "")), Errc::invalid_argument);
  EXPECT_EQ(code(one_way("t", std::string(kMaxPayloadBytes + 1, 'x'))), Errc::link_too_large);
  EXPECT_EQ(code(one_way("t", std::string(kSmallMessage, '\x01')), {.lane = Lane::small}), Errc::invalid_argument);
  EXPECT_EQ(session.waiting_bytes(), 0U);
}

TEST(SessionTest, PlacesGrowInEachLane) {
  TestPair pair(small_queue());
  Session& session = pair.left.session();
  const Place first = session.send(one_way("t", "1")).value();
  const Place large = session.send(one_way("t", "2"), {.lane = Lane::large}).value();
  const Place second = session.send(one_way("t", "3")).value();
  EXPECT_EQ(first.lane, Lane::small);
  EXPECT_EQ(large.lane, Lane::large);
  EXPECT_GT(second.end, first.end);
  EXPECT_EQ(large.end, first.end);
  pair.run();
  pair.now += Seconds{1};
  pair.run();
  EXPECT_EQ(session.acknowledged(Lane::small).end, second.end);
  EXPECT_EQ(session.acknowledged(Lane::large).end, large.end);
}

TEST(SessionTest, ANewSessionStillKnowsWhatThePeerHasSent) {
  TestPair pair;
  pair.run();
  ASSERT_TRUE(pair.right.session().send(one_way("t", "once")));
  ASSERT_TRUE(pair.left.session().send(one_way("t", "dropped")));
  pair.move(*pair.right_link, *pair.left_link);  // and nothing back: the acknowledgement is lost
  EXPECT_EQ(pair.left.received, 1U);
  pair.disconnect();
  pair.left.session().renew(draw_session_id().value());
  EXPECT_EQ(pair.left.session().waiting_bytes(), 0U);
  pair.connect();
  pair.run();
  ASSERT_TRUE(pair.left.session().send(one_way("t", "new")));
  pair.now += Seconds{1};
  pair.run();
  EXPECT_EQ(pair.left.received, 1U);
  EXPECT_EQ(pair.right.received, 1U);
  EXPECT_EQ(pair.right.restarts, 1);
  EXPECT_EQ(pair.right.session().waiting_bytes(), 0U);
}

TEST(SessionTest, OnlyRequestsAndOneWayMessagesCountAsWaitingMessages) {
  TestPair pair;
  Session& session = pair.left.session();
  const Message response{MessageKind::reply, 7, {}, "result"};
  for (const MessageKind kind : {MessageKind::one_way, MessageKind::request}) {
    ASSERT_TRUE(session.send(response));
    EXPECT_FALSE(session.has_waiting_messages());
    ASSERT_TRUE(session.send({kind, 8, "t", "payload", Priority::low}));
    ASSERT_TRUE(session.send(response));
    EXPECT_TRUE(session.has_waiting_messages());
    pair.run();
    pair.now += Seconds{1};
    pair.run();
    EXPECT_FALSE(session.has_waiting_messages());
  }
  pair.disconnect();
  ASSERT_TRUE(session.send(one_way("t", "dropped")));
  session.renew(draw_session_id().value());
  EXPECT_FALSE(session.has_waiting_messages());
}

TEST(SessionTest, AnAnswerOvertakesWhatThePeerDoesNotLetCome) {
  TestPair pair;
  pair.right.session().hold(Hold::all_but_urgent);
  pair.run();
  Session& session = pair.left.session();
  const std::string payload(1000, '\x01');
  while (session.send(one_way("t", payload)).value().end <= Settings{}.window_bytes) {
  }
  const Message answer{MessageKind::reply, 7, {}, payload};
  EXPECT_EQ(session.send(answer).value().lane, Lane::urgent);
  pair.run();
  EXPECT_EQ(pair.right.messages.back().kind, MessageKind::reply);
  EXPECT_GT(session.waiting_bytes(), 0U);
}

TEST(SessionTest, LargePayloadsArriveWhole) {
  TestPair pair;
  std::string payload(3'000'000, '\0');
  std::uint32_t number = 1;
  for (char& byte : payload) {
    number = number * 1664525U + 1013904223U;
    byte = static_cast<char>(number >> 24U);
  }
  const auto owner = std::make_shared<const std::string>(payload.substr(100));
  const Tail tail{*owner, owner};
  Message kept = one_way("kept", std::string_view(payload).substr(0, 100));
  kept.tail = &tail;
  ASSERT_TRUE(pair.left.session().send(one_way("copied", payload)).ok());
  ASSERT_TRUE(pair.left.session().send(kept).ok());
  EXPECT_EQ(owner.use_count(), 3);
  pair.run();
  pair.now += Seconds{1};
  pair.run();
  ASSERT_EQ(pair.right.messages.size(), 2U);
  EXPECT_TRUE(pair.right.messages[0] == Kept(one_way("copied", payload)));
  EXPECT_TRUE(pair.right.messages[1] == Kept(one_way("kept", payload)));
  EXPECT_EQ(owner.use_count(), 2);
  EXPECT_LT(pair.right.link_context().memory_bytes(), std::size_t{1} << 20U) << "nothing is left of them";
}

TEST(SessionTest, WhileHeldThePeerSendsAWindowAtMost) {
  Settings settings;
  settings.compress_from = 0;
  TestPair pair(settings);
  pair.run();
  pair.right.session().hold(Hold::all);
  const std::string payload(10'000, 'x');
  for (int i = 0; i < 300; ++i) {
    ASSERT_TRUE(pair.left.session().send(one_way("t", payload)).ok());
  }
  pair.run();
  EXPECT_LE(pair.right.received * payload.size(), settings.window_bytes);
  EXPECT_GT(pair.right.received, 50U);
  pair.right.session().hold(Hold::none);
  pair.run();
  EXPECT_EQ(pair.right.received, 300U);
}

TEST(SessionTest, TwoNodesThatHoldEachOtherFinishLargeMessages) {
  TestPair pair;
  pair.run();
  const std::string payload(3'000'000, 'x');
  for (auto* const node : {&pair.left, &pair.right}) {
    ASSERT_TRUE(node->session().send(one_way("t", payload)).ok());
    node->session().hold(Hold::all);
  }
  pair.run();
  EXPECT_EQ(pair.left.received, 1U);
  EXPECT_EQ(pair.right.received, 1U);
}

TEST(SessionTest, APeerThatForgotAHalfMessageGetsItFromTheBeginning) {
  TestPair pair;
  pair.run();
  std::string payload(200'000, 'x');
  for (std::size_t i = 0; i < payload.size(); ++i) {
    payload[i] = static_cast<char>(i * i % 251);
  }
  ASSERT_TRUE(pair.left.session().send(one_way("t", payload)).ok());
  pair.move(*pair.left_link, *pair.right_link);
  pair.disconnect();
  pair.right.session().forget_unfinished();
  pair.connect();
  pair.run();
  ASSERT_EQ(pair.right.messages.size(), 1U);
  EXPECT_TRUE(pair.right.messages[0].payload == payload);
}

TEST(SessionTest, IdsAreDrawn) {
  const SessionId one = draw_session_id().value();
  EXPECT_NE(one, draw_session_id().value());
  EXPECT_NE(one, SessionId{});
}

}  // namespace
}  // namespace peercore::link
