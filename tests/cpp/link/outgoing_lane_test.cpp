#include "peercore/link/outgoing_lane.hpp"

#include <gtest/gtest.h>

#include <limits>
#include <memory>
#include <string>

namespace peercore::link {
namespace {

class OutgoingLaneTest : public ::testing::Test {
 protected:
  std::uint64_t push(std::string_view payload, bool awaited = false) {
    const Message message{MessageKind::one_way, 0, "t", payload};
    return lane.push(MessageHead(message, std::nullopt), awaited);
  }
  std::string take(std::size_t size, bool* awaited = nullptr) {
    std::string out(size, '?');
    const OutgoingLane::Taken taken = lane.take(out.data(), size);
    if (awaited != nullptr) {
      *awaited = taken.awaited;
    }
    return std::string(taken.bytes);
  }

  BlockPool pool;
  OutgoingLane lane{pool};
};

TEST_F(OutgoingLaneTest, SendsAsMuchAsThePeerAllows) {
  const std::uint64_t end = push("0123456789");
  EXPECT_EQ(lane.ready(), 0U) << "no link yet";
  ASSERT_EQ(lane.resume(0, 0, 5), Violation::none);
  EXPECT_EQ(lane.ready(), 5U);
  EXPECT_EQ(take(5), std::string("\x0D\x00\x01t0", 5));
  EXPECT_EQ(lane.ready(), 0U);
  ASSERT_EQ(lane.allow(100), Violation::none);
  EXPECT_EQ(take(lane.ready()), "123456789");
  EXPECT_EQ(lane.acknowledged(), 0U);
  ASSERT_EQ(lane.acknowledge(end), Violation::none);
  EXPECT_EQ(lane.acknowledged(), end);
  EXPECT_EQ(lane.waiting(), 0U);
}

TEST_F(OutgoingLaneTest, ResumesWhereThePeerIs) {
  const std::uint64_t first = push("one");
  push("two");
  ASSERT_EQ(lane.resume(0, 0, 1000), Violation::none);
  take(lane.ready());
  lane.stop();
  EXPECT_EQ(lane.ready(), 0U);
  ASSERT_EQ(lane.resume(first, first + 2, 1000), Violation::none);
  EXPECT_EQ(take(lane.ready()), std::string("\x01ttwo", 5));
}

TEST_F(OutgoingLaneTest, ForANewPeerItBeginsWithWhatNobodyAcknowledged) {
  const std::uint64_t first = push("one");
  push("two");
  ASSERT_EQ(lane.resume(0, 0, 1000), Violation::none);
  take(lane.ready());
  ASSERT_EQ(lane.acknowledge(first), Violation::none);
  ASSERT_EQ(lane.resume(lane.acknowledged(), lane.acknowledged(), 1000), Violation::none);
  EXPECT_EQ(take(lane.ready()), std::string("\x06\x00\x01ttwo", 7));
}

TEST_F(OutgoingLaneTest, RefusesWhatCannotBe) {
  const std::uint64_t first = push("one");
  push("two");
  EXPECT_EQ(lane.resume(0, 1, 1000), Violation::hello_invalid) << "nothing was sent yet";
  ASSERT_EQ(lane.resume(0, 0, 1000), Violation::none);
  take(first + 1);
  EXPECT_EQ(lane.acknowledge(first + 2), Violation::acknowledged_unsent);
  EXPECT_EQ(lane.acknowledge(std::numeric_limits<std::uint64_t>::max()), Violation::acknowledged_unsent);
  EXPECT_EQ(lane.acknowledge(first - 1), Violation::acknowledged_part);
  EXPECT_EQ(lane.acknowledged(), 0U);
  EXPECT_EQ(lane.acknowledge(first + 1), Violation::acknowledged_part);
  EXPECT_EQ(lane.acknowledged(), first) << "the whole one counts";
  EXPECT_EQ(lane.resume(first - 1, first, 1000), Violation::hello_invalid) << "less than it had taken";
  EXPECT_EQ(lane.resume(first + 1, first, 1000), Violation::hello_invalid) << "more taken than received";
  EXPECT_EQ(lane.resume(first, first, std::numeric_limits<std::uint64_t>::max()), Violation::hello_invalid);
  EXPECT_EQ(lane.resume(first + 1, first + 1, 1), Violation::acknowledged_part);
  ASSERT_EQ(lane.resume(first, first, 1), Violation::none);
  EXPECT_EQ(lane.allow(std::numeric_limits<std::uint64_t>::max()), Violation::credit_overflow);
  EXPECT_EQ(lane.allow(kMaxPosition), Violation::none);
  EXPECT_EQ(lane.allow(kMaxPosition), Violation::credit_overflow);
}

TEST_F(OutgoingLaneTest, SaysWhenAnAwaitedMessageEnds) {
  push("one", true);
  push("two");
  ASSERT_EQ(lane.resume(0, 0, 1000), Violation::none);
  bool awaited = true;
  take(5, &awaited);
  EXPECT_FALSE(awaited) << "it goes on";
  take(5, &awaited);
  EXPECT_TRUE(awaited);
  take(lane.ready(), &awaited);
  EXPECT_FALSE(awaited) << "nobody waits for the second one";
}

TEST_F(OutgoingLaneTest, AClosedLaneKeepsTheRestForTheNextLink) {
  const std::uint64_t first = push("one");
  ASSERT_EQ(lane.resume(0, 0, 1000), Violation::none);
  lane.close();
  push("two");
  EXPECT_EQ(lane.ready(), first);
  take(lane.ready());
  EXPECT_FALSE(lane.drained());
  ASSERT_EQ(lane.acknowledge(first), Violation::none);
  EXPECT_TRUE(lane.drained());
  EXPECT_EQ(lane.ready(), 0U);
  ASSERT_EQ(lane.resume(first, first, 1000), Violation::none);
  EXPECT_EQ(lane.ready(), lane.waiting());
}

TEST_F(OutgoingLaneTest, ATailIsNotCopied) {
  const auto owner = std::make_shared<std::string>(5000, 'p');
  const Tail tail{*owner, owner};
  Message message{MessageKind::one_way, 0, "t", "beginning "};
  message.tail = &tail;
  const std::uint64_t end = lane.push(MessageHead(message, std::nullopt), false);
  EXPECT_EQ(owner.use_count(), 3);
  ASSERT_EQ(lane.resume(0, 0, 10'000), Violation::none);
  EXPECT_EQ(take(lane.ready()).substr(5), "beginning " + *owner);
  ASSERT_EQ(lane.acknowledge(end), Violation::none);
  EXPECT_EQ(owner.use_count(), 2);
}

TEST_F(OutgoingLaneTest, ALargeMessageWithoutATypeCanBeWithdrawn) {
  const std::string payload(std::size_t{1} << 20U, 'p');
  const Message message{MessageKind::one_way, 0, "", payload};
  const MessageHead head(message, std::nullopt);
  const std::uint64_t end = lane.push(head, false);
  ASSERT_EQ(lane.resume(0, 0, end), Violation::none);
  take(100);
  lane.withdraw({.end = end, .body_bytes = head.body_bytes()});
  ASSERT_EQ(lane.resume(0, 0, end), Violation::none);
  EXPECT_EQ(take(100).substr(end - head.body_bytes(), 4),
            (std::string{static_cast<char>(MessageKind::failure), 0, 0, 'p'}));
}

TEST_F(OutgoingLaneTest, AFloodOfSmallMessagesIsTakenWhereItLies) {
  constexpr std::size_t kMost = 16'372;
  for (int i = 0; i < 1000; ++i) {
    push(std::string(200, 'x'));
  }
  ASSERT_EQ(lane.resume(0, 0, lane.end()), Violation::none);
  take(5000);
  std::string out(kMost, '?');
  while (lane.ready() > kMost) {
    EXPECT_NE(lane.take(out.data(), lane.portion(kMost)).bytes.data(), out.data());
  }
  EXPECT_EQ(lane.portion(kMost), lane.ready()) << "the rest needs one frame";
}

}  // namespace
}  // namespace peercore::link
