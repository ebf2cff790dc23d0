// How messages, acknowledgements and pings share records.

#include <gtest/gtest.h>

#include <algorithm>
#include <string>

#include "link/raw_peer.hpp"

namespace peercore::link {
namespace {

using testing::one_way;
using testing::TestPair;

Settings plain() {
  Settings settings;
  settings.compress_from = 0;
  return settings;
}

TEST(LinkOutputTest, ManyMessagesShareARecord) {
  TestPair pair;
  pair.run();
  const std::uint64_t before = pair.left.link_context().counters().records_sent;
  for (int i = 0; i < 35; ++i) {
    ASSERT_TRUE(pair.left.session().send(one_way("n", std::string(200, 'x'))).ok());
  }
  pair.run();
  EXPECT_EQ(pair.left.link_context().counters().records_sent - before, 1U);
  EXPECT_EQ(pair.right.received, 35U);
}

TEST(LinkOutputTest, SmallMessagesAndPingsOvertakeLargeOnes) {
  TestPair pair(plain());
  pair.run();
  ASSERT_TRUE(pair.left.session().send(one_way("file", std::string(std::size_t{50} << 20U, 'x'))).ok());
  ASSERT_TRUE(pair.left.session().send(one_way("image", std::string(std::size_t{1} << 20U, 'x'))).ok());
  for (int i = 0; i < 4; ++i) {
    pair.move(*pair.left_link, *pair.right_link);
    pair.move(*pair.right_link, *pair.left_link);
  }
  EXPECT_EQ(pair.right.received, 0U);
  ASSERT_TRUE(pair.left.session().send(one_way("word", "now")).ok());
  pair.left_link->ping(pair.now);
  pair.now += Seconds{0.5};
  pair.move(*pair.left_link, *pair.right_link);
  pair.move(*pair.right_link, *pair.left_link);
  ASSERT_EQ(pair.right.received, 1U);
  EXPECT_EQ(pair.right.messages[0].type, "word");
  EXPECT_TRUE(pair.left_link->round_trip());
  pair.run();
  ASSERT_EQ(pair.right.received, 3U);
  EXPECT_EQ(pair.right.messages[1].type, "image");
  EXPECT_EQ(pair.right.messages[2].payload.size(), std::size_t{50} << 20U);
}

TEST(LinkOutputTest, UrgentMessagesOvertakeAllOthers) {
  TestPair pair(plain());
  pair.run();
  ASSERT_TRUE(pair.left.session().send(one_way("file", std::string(std::size_t{5} << 20U, 'x'))).ok());
  for (int i = 0; i < 1000; ++i) {
    ASSERT_TRUE(pair.left.session().send(one_way("note", std::string(1000, 'x'))).ok());
  }
  ASSERT_TRUE(pair.left.session().send({MessageKind::one_way, 0, "stop", "", Priority::critical}).ok());
  pair.run();
  ASSERT_EQ(pair.right.received, 1002U);
  const auto& all = pair.right.messages;
  const auto found = std::find_if(all.begin(), all.end(), [](const auto& each) { return each.type == "stop"; });
  EXPECT_LE(found - all.begin(), 16) << "a record's worth";
}

TEST(LinkOutputTest, EndlessSmallMessagesDoNotStopLargeOnes) {
  TestPair pair(plain());
  pair.run();
  ASSERT_TRUE(pair.left.session().send(one_way("large", std::string(200'000, 'x'))).ok());
  const std::string small(1000, 's');
  int turns = 0;
  const auto large_came = [&] {
    return std::any_of(pair.right.messages.begin(), pair.right.messages.end(),
                       [](const testing::Kept& message) { return message.type == "large"; });
  };
  for (; turns < 200 && !large_came(); ++turns) {
    for (int i = 0; i < 100; ++i) {
      static_cast<void>(pair.left.session().send(one_way("small", small)));
    }
    pair.move(*pair.left_link, *pair.right_link);
    pair.move(*pair.right_link, *pair.left_link);
  }
  EXPECT_LT(turns, 100);
}

TEST(LinkOutputTest, AnAcknowledgementWaitsForCompanyButNotForLong) {
  TestPair pair;
  pair.run();
  ASSERT_TRUE(pair.left.session().send(one_way("n", "1")).ok());
  pair.run();
  EXPECT_EQ(pair.left.acknowledged[0], 0U);
  const Seconds due = pair.now + Settings{}.acknowledge_within;
  EXPECT_EQ(pair.right_link->next_time(), due);
  pair.now = due;
  EXPECT_TRUE(pair.right_link->on_time(due).ok());
  pair.run();
  EXPECT_GT(pair.left.acknowledged[0], 0U);
  EXPECT_GT(pair.right_link->next_time(), due + Seconds{1}) << "quiet again";
  const Place awaited = pair.left.session().send(one_way("n", "2"), {.awaited = true}).value();
  pair.run();
  EXPECT_EQ(pair.left.acknowledged[0], awaited.end) << "at once";
}

TEST(LinkOutputTest, ChangesItsKeyByVolumeAndTime) {
  Settings settings = plain();
  settings.rekey_bytes = 100'000;
  settings.rekey_after = Seconds{60};
  TestPair pair(settings);
  pair.run();
  for (int i = 0; i < 50; ++i) {
    ASSERT_TRUE(pair.left.session().send(one_way("n", std::string(10'000, 'x'))).ok());
  }
  pair.run();
  EXPECT_EQ(pair.right.received, 50U);
  EXPECT_EQ(pair.left.link_context().counters().rekeys, 4U);
  pair.now += Seconds{100};
  ASSERT_TRUE(pair.left.session().send(one_way("n", "last")).ok());
  pair.run();
  EXPECT_EQ(pair.left.link_context().counters().rekeys, 5U);
  ASSERT_TRUE(pair.left.session().send(one_way("n", "with the new key")).ok());
  pair.run();
  EXPECT_EQ(pair.right.received, 52U);
}

TEST(LinkOutputTest, APartOfTheOutputMayBeWritten) {
  TestPair pair(plain());
  pair.run();
  ASSERT_TRUE(pair.left.session().send(one_way("n", std::string(300'000, 'x'))).ok());
  std::size_t most = 0;
  for (std::string_view output = pair.left_link->output(pair.now); !output.empty() || pair.right.received == 0;
       output = pair.left_link->output(pair.now)) {
    most = std::max(most, output.size());
    const std::string_view part = output.substr(0, 10'007);
    ASSERT_TRUE(pair.right_link->receive(part, pair.now).ok());
    pair.left_link->sent(part.size());
    pair.move(*pair.right_link, *pair.left_link);
  }
  EXPECT_EQ(pair.right.received, 1U);
  EXPECT_LE(most, OutputBuffers::kBytes);
}

TEST(LinkOutputTest, APeerThatTakesNothingMakesNoTimersFire) {
  TestPair pair;
  pair.run();
  ASSERT_TRUE(pair.left.session().send(one_way("n", "1")).ok());
  ASSERT_TRUE(pair.right.session().send(one_way("n", "2")).ok());
  ASSERT_FALSE(pair.right_link->output(pair.now).empty());
  pair.move(*pair.left_link, *pair.right_link);
  EXPECT_GT(pair.right_link->next_time(), pair.now + Seconds{1});
}

TEST(LinkOutputTest, GoesIntoTheConnectionsMemoryOnlyBehindWhatWaitsAlready) {
  TestPair pair(plain());
  pair.run();
  Link& link = *pair.left_link;
  std::string room(2 * kMaxRecord, '?');
  ASSERT_TRUE(pair.left.session().send(one_way("n", "first")).ok());
  ASSERT_FALSE(link.output(pair.now).empty());
  ASSERT_TRUE(pair.left.session().send(one_way("n", std::string(30'000, 'x'))).ok());
  EXPECT_FALSE(link.output_into(room, pair.now));
  const std::string first(link.output(pair.now));
  link.sent(first.size());
  ASSERT_TRUE(pair.right_link->receive(first, pair.now).ok());
  EXPECT_FALSE(link.output_into({room.data(), kMaxRecord - 1}, pair.now));
  while (const std::size_t bytes = link.output_into(room, pair.now).value_or(0)) {
    ASSERT_TRUE(pair.right_link->receive({room.data(), bytes}, pair.now).ok());
  }
  ASSERT_EQ(pair.right.received, 2U);
  EXPECT_EQ(pair.right.messages[1].payload, std::string(30'000, 'x'));
  EXPECT_EQ(pair.left.link_context().counters().bytes_sent, pair.right.link_context().counters().bytes_received);
}

}  // namespace
}  // namespace peercore::link
