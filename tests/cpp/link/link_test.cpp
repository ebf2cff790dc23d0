#include "peercore/link/link.hpp"

#include <gtest/gtest.h>
#include <malloc.h>

#include <set>
#include <string>
#include <vector>

#include "link/test_node.hpp"

namespace peercore::link {
namespace {

using testing::Kept;
using testing::one_way;
using testing::TestNode;
using testing::TestPair;

TEST(LinkTest, CarriesMessagesBothWays) {
  TestPair pair;
  const Message request{MessageKind::request, 77, "ask", "what"};
  const Message reply{MessageKind::reply, 77, "", "that"};
  const Place place = pair.left.session().send(request).value();
  pair.run();
  ASSERT_TRUE(pair.left_link->open());
  ASSERT_TRUE(pair.right_link->open());
  EXPECT_EQ(pair.left_link->peer().peer_id, crypto::peer_id_of(pair.right.identity().public_key()));
  EXPECT_EQ(pair.right.messages, std::vector{Kept(request)});
  ASSERT_TRUE(pair.right.session().send(reply).ok());
  pair.run();
  EXPECT_EQ(pair.left.messages, std::vector{Kept(reply)});
  EXPECT_EQ(pair.left.acknowledged[0], place.end) << "the reply brought the acknowledgement";
  EXPECT_EQ(pair.left.session().waiting_bytes(), 0U);
}

// A short conversation, cut after every single byte that either side writes. What the other one wrote since is lost
// too.
TEST(LinkTest, NothingIsLostOrDoubledWhereverTheConnectionBreaks) {
  for (const bool cut_left : {true, false}) {
    bool whole = false;
    for (std::size_t position = 0; !whole; ++position) {
      TestPair pair;
      for (TestNode* node : {&pair.left, &pair.right}) {
        for (const char* text : {"one", "two", "three"}) {
          ASSERT_TRUE(node->session().send(one_way("n", text), {.awaited = true}).ok());
        }
      }
      std::size_t left_over = position;
      for (bool moved = true; moved && left_over > 0;) {
        moved = false;
        for (const bool from_left : {true, false}) {
          Link& from = from_left ? *pair.left_link : *pair.right_link;
          const std::string_view output = from.output(pair.now);
          const std::string_view part = output.substr(0, from_left == cut_left ? left_over : output.size());
          left_over -= from_left == cut_left ? part.size() : 0;
          moved = moved || !output.empty();
          static_cast<void>((from_left ? pair.right_link : pair.left_link)->receive(part, pair.now));
          from.sent(output.size());
        }
      }
      whole = left_over > 0;
      pair.disconnect();
      pair.connect();
      pair.run();
      for (const TestNode* node : {&pair.left, &pair.right}) {
        ASSERT_EQ(node->messages.size(), 3U) << position;
        EXPECT_EQ(node->messages[0].payload, "one");
        EXPECT_EQ(node->messages[2].payload, "three");
        EXPECT_EQ(node->restarts, 0);
      }
    }
  }
}

TEST(LinkTest, ANewProcessGetsWhatTheOldOneDidNotAcknowledge) {
  TestPair pair;
  pair.run();
  const Place first = pair.left.session().send(one_way("n", "1"), {.awaited = true}).value();
  pair.run();
  ASSERT_EQ(pair.left.acknowledged[0], first.end);
  ASSERT_TRUE(pair.left.session().send(one_way("n", "2")).ok());
  pair.move(*pair.left_link, *pair.right_link);
  pair.disconnect();
  pair.right.restart();
  pair.connect();
  pair.run();
  EXPECT_EQ(pair.left.restarts, 1);
  EXPECT_EQ(pair.right.restarts, 0) << "it knows nobody";
  ASSERT_EQ(pair.right.messages.size(), 3U);
  EXPECT_EQ(pair.right.messages[1].payload, "2");
  EXPECT_EQ(pair.right.messages[2].payload, "2") << "taken, not acknowledged, and taken again in the next life";
}

TEST(LinkTest, OfTwoLinksOneRemains) {
  TestPair pair;
  const auto second_left = pair.left.connect(crypto::LinkHandshake::Role::responder, pair.now);
  const auto second_right = pair.right.connect(crypto::LinkHandshake::Role::initiator, pair.now);
  ASSERT_TRUE(pair.left.session().send(one_way("n", "1")).ok());
  for (int i = 0; i < 10; ++i) {
    pair.run();
    pair.move(*second_right, *second_left);
    pair.move(*second_left, *second_right);
  }
  EXPECT_TRUE(second_left->open() && second_right->open());
  EXPECT_TRUE(pair.left_link->ended() && pair.right_link->ended());
  EXPECT_EQ(pair.left_link->reason(), Reason::replaced);
  EXPECT_EQ(pair.right_link->reason(), Reason::replaced);
  EXPECT_EQ(pair.left_link->error(), std::nullopt);
  EXPECT_EQ(pair.left.session().link(), second_left.get());
  EXPECT_EQ(pair.right.session().link(), second_right.get());
  EXPECT_EQ(pair.right.received, 1U);
}

TEST(LinkTest, LeavesWhenEverythingWasTaken) {
  TestPair pair;
  pair.run();
  const std::string payload(100'000, 'x');
  ASSERT_TRUE(pair.left.session().send(one_way("n", payload), {.lane = Lane::large}).ok());
  ASSERT_TRUE(pair.right.session().send(one_way("n", "back")).ok());
  pair.left_link->leave(Reason::leaving, pair.now);
  EXPECT_FALSE(pair.left_link->ended());
  ASSERT_TRUE(pair.left.session().send(one_way("n", "for the next link")).ok());
  pair.run();
  EXPECT_TRUE(pair.left_link->ended() && pair.right_link->ended());
  EXPECT_EQ(pair.right_link->reason(), Reason::leaving);
  EXPECT_EQ(pair.right_link->error(), std::nullopt);
  EXPECT_EQ(pair.right.leaving, std::vector{Reason::leaving});
  EXPECT_EQ(pair.right.received, 1U);
  EXPECT_EQ(pair.left.received, 1U);
  EXPECT_GT(pair.left.session().waiting_bytes(), 0U);
  EXPECT_EQ(pair.right.session().waiting_bytes(), 0U);
  pair.connect();
  pair.run();
  EXPECT_EQ(pair.right.messages.back().payload, "for the next link");
}

// Who leaves has a message yet to acknowledge. The other one may have ended the link over which it came, for a second
// one that is not open yet.
TEST(LinkTest, NothingComesTwiceToWhoLeavesWhileAnotherLinkBegins) {
  for (const bool left_leaves : {true, false}) {
    for (int steps = 0; steps < 6; ++steps) {
      TestPair pair;
      pair.run();
      TestNode& leaves = left_leaves ? pair.left : pair.right;
      TestNode& stays = left_leaves ? pair.right : pair.left;
      Link& first = left_leaves ? *pair.left_link : *pair.right_link;
      ASSERT_TRUE(stays.session().send(one_way("n", "once")).ok());
      pair.move(left_leaves ? *pair.right_link : *pair.left_link, first);
      ASSERT_EQ(leaves.received, 1U);
      auto dialled = stays.connect(crypto::LinkHandshake::Role::initiator, pair.now);
      auto second = leaves.connect(crypto::LinkHandshake::Role::responder, pair.now);
      for (int step = 0; step < steps; ++step) {
        pair.move(step % 2 == 0 ? *dialled : *second, step % 2 == 0 ? *second : *dialled);
      }
      first.leave(Reason::leaving, pair.now);
      second->leave(Reason::leaving, pair.now);
      testing::exchange(*dialled, *second, pair.now);
      pair.run();
      EXPECT_TRUE(first.ended() && second->ended()) << steps;
      dialled.reset();
      second.reset();
      pair.disconnect();
      leaves.restart();
      pair.connect();
      pair.run();
      EXPECT_EQ(leaves.received, 1U) << steps;
    }
  }
}

TEST(LinkTest, LeavesInTimeWhateverThePeerDoes) {
  Settings settings;
  settings.leave_within = Seconds{5};
  TestPair pair(settings);
  pair.run();
  ASSERT_TRUE(pair.left.session().send(one_way("n", "never taken")).ok());
  pair.left_link->leave(Reason::leaving, pair.now);
  EXPECT_EQ(pair.left_link->next_time(), pair.now + settings.leave_within);
  EXPECT_TRUE(pair.left_link->on_time(pair.now + settings.leave_within).ok());
  EXPECT_TRUE(pair.left_link->ended());
}

TEST(LinkTest, ARefusedPeerIsTold) {
  TestPair pair;
  pair.right.refuses = true;
  pair.run();
  EXPECT_TRUE(pair.left_link->ended() && pair.right_link->ended());
  EXPECT_EQ(pair.left_link->reason(), Reason::refused);
  ASSERT_TRUE(pair.left_link->error());
  EXPECT_EQ(pair.left_link->error()->code, Errc::link_lost);
  EXPECT_EQ(pair.left.opened, 0);
}

TEST(LinkTest, GivesUpWhoDoesNotFinishTheHandshake) {
  TestPair pair;
  const Seconds end = pair.now + Settings{}.handshake_timeout;
  EXPECT_EQ(pair.right_link->next_time(), end);
  EXPECT_TRUE(pair.right_link->on_time(end - Seconds{1}).ok());
  const Result<void> late = pair.right_link->on_time(end);
  ASSERT_FALSE(late);
  EXPECT_EQ(late.error().code, Errc::link_handshake);
  EXPECT_TRUE(pair.right_link->ended());
  EXPECT_EQ(pair.right_link->output(end), "");
  EXPECT_EQ(pair.right.link_context().counters().handshakes_failed, 1U);
}

TEST(LinkTest, GivesUpASilentPeer) {
  TestPair pair;
  pair.run();
  const Seconds quiet = pair.now + Settings{}.keep_alive;
  EXPECT_EQ(pair.left_link->next_time(), quiet);
  pair.now = quiet;
  EXPECT_TRUE(pair.left_link->on_time(quiet).ok());
  pair.run();
  EXPECT_EQ(pair.left_link->received_at(), quiet) << "the pong";
  EXPECT_EQ(pair.left_link->round_trip(), Seconds{0});
  pair.now = quiet + Settings{}.keep_alive;
  EXPECT_TRUE(pair.left_link->on_time(pair.now).ok());
  const Result<void> silent = pair.left_link->on_time(pair.now + Settings{}.answer_within);
  ASSERT_FALSE(silent);
  EXPECT_EQ(silent.error().code, Errc::link_lost);
  EXPECT_EQ(pair.left_link->reason(), Reason::silent);
  EXPECT_EQ(pair.left.link_context().counters().peers_silent, 1U);
}

TEST(LinkTest, AnIdleLinkNeedsLittle) {
  constexpr std::size_t kPairs = 100;
  TestPair first;
  first.run();
  std::vector<std::unique_ptr<Session>> sessions;
  std::vector<std::unique_ptr<Link>> links;
  const std::size_t before = ::mallinfo2().uordblks;
  for (std::size_t i = 0; i < kPairs; ++i) {
    first.disconnect();
    first.left.restart();
    first.connect();
    ASSERT_TRUE(first.left.session().send(one_way("n", std::string(1000, 'x'))).ok());
    first.run();
    first.now += Seconds{1};
    first.run();
    ASSERT_TRUE(first.left_link->open());
    first.left.messages.clear();
    first.right.messages.clear();
    links.push_back(std::move(first.left_link));
    links.push_back(std::move(first.right_link));
    sessions.push_back(first.left.replace_session());
    sessions.push_back(first.right.replace_session());
  }
  const std::size_t after = ::mallinfo2().uordblks;
  EXPECT_LE((after - before) / links.size(), std::size_t{9} << 10U) << "bytes for each end, its session included";
  links.clear();
}

TEST(LinkTest, EveryReasonHasAName) {
  std::set<std::string_view> names;
  for (const Reason reason : {Reason::leaving, Reason::replaced, Reason::refused, Reason::silent,
                              Reason::protocol_error, Reason::internal_error, Reason::released, Reason::lost}) {
    names.insert(name_of(reason));
  }
  EXPECT_EQ(names.size(), 8U);
}

}  // namespace
}  // namespace peercore::link
