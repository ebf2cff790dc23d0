#include "peercore/link/incoming_lane.hpp"

#include <gtest/gtest.h>

#include <string>
#include <vector>

#include "peercore/link/outgoing_lane.hpp"

namespace peercore::link {
namespace {

constexpr std::size_t kWindow = std::size_t{1} << 20U;

// A message whose body has this many bytes.
std::string message_of(std::size_t body) {
  std::string bytes(varint_bytes(body), '\0');
  put_varint(bytes.data(), body);
  return bytes + std::string(body, 'b');
}

/// Gives the lane bytes as a link does, and returns the sizes of the messages that came out.
std::vector<std::size_t> feed(IncomingLane& lane, std::string_view bytes, Violation expected = Violation::none) {
  std::vector<std::size_t> sizes;
  IncomingLane::Body body;
  Violation wrong = lane.check_credit(bytes.size());
  while (wrong == Violation::none && !bytes.empty()) {
    wrong = lane.next(bytes, body);
    if (wrong == Violation::none && body.bytes.data() != nullptr) {
      EXPECT_EQ(body.bytes, std::string(body.bytes.size(), 'b'));
      sizes.push_back(body.bytes.size());
    }
  }
  EXPECT_EQ(wrong, expected);
  return sizes;
}

void open(IncomingLane& lane) {
  static_cast<void>(lane.offer());
  ASSERT_EQ(lane.resume(0, false), Violation::none);
}

TEST(IncomingLaneTest, CutsTheStreamIntoMessages) {
  for (std::size_t piece = 1; piece < 300; piece += 13) {
    Budget budget(0);
    IncomingLane lane(Lane::small, kWindow, budget);
    open(lane);
    const std::string stream = message_of(0) + message_of(5) + message_of(200) + message_of(1);
    std::vector<std::size_t> sizes;
    for (std::size_t at = 0; at < stream.size(); at += piece) {
      for (const std::size_t size : feed(lane, std::string_view(stream).substr(at, piece))) {
        sizes.push_back(size);
      }
    }
    EXPECT_EQ(sizes, (std::vector<std::size_t>{0, 5, 200, 1})) << piece;
    EXPECT_EQ(lane.taken(), stream.size());
    EXPECT_EQ(lane.received(), stream.size());
  }
}

TEST(IncomingLaneTest, ReportsWhatIsNew) {
  Budget budget(0);
  IncomingLane lane(Lane::small, kWindow, budget);
  open(lane);
  EXPECT_FALSE(lane.has_unreported() || lane.is_urgent());
  const std::string message = message_of(1000);
  feed(lane, message);
  EXPECT_TRUE(lane.has_unreported());
  EXPECT_FALSE(lane.is_urgent());
  const IncomingLane::Report report = lane.report();
  EXPECT_EQ(report.taken, message.size());
  EXPECT_EQ(report.allowed, message.size());
  EXPECT_FALSE(lane.has_unreported());
  for (std::size_t sent = 0; sent < kWindow / 4; sent += message.size()) {
    feed(lane, message);
  }
  EXPECT_TRUE(lane.is_urgent());
}

TEST(IncomingLaneTest, RefusesMoreThanItAllowed) {
  Budget budget(0);
  IncomingLane lane(Lane::small, kWindow, budget);
  open(lane);
  lane.hold(true);
  const std::string message = message_of(60'000);
  for (std::size_t sent = 0; sent + message.size() <= kWindow; sent += message.size()) {
    EXPECT_EQ(feed(lane, message).size(), 1U);
    EXPECT_EQ(lane.report().allowed, 0U) << "held";
  }
  feed(lane, message, Violation::beyond_credit);
  lane.hold(false);
  EXPECT_TRUE(lane.is_urgent());
  EXPECT_GT(lane.report().allowed, 0U);
  feed(lane, message);
}

TEST(IncomingLaneTest, WhoIsHeldAgainMaySendWhatItMightHaveSentMeanwhile) {
  for (const Lane kind : {Lane::small, Lane::large}) {
    Budget budget(0);
    IncomingLane lane(kind, kWindow, budget);
    open(lane);
    lane.hold(true);
    const std::string message = message_of(IncomingLane::kAhead - 3);
    while (lane.check_credit(message.size()) == Violation::none) {
      feed(lane, message);
      EXPECT_EQ(lane.report().allowed, 0U);
    }
    lane.hold(false);
    lane.hold(true);
    EXPECT_TRUE(lane.is_urgent());
    EXPECT_GE(lane.report().allowed, message.size());
  }
}

TEST(IncomingLaneTest, RefusesMessagesThatAreTooLarge) {
  Budget budget(std::size_t{100} << 20U);
  IncomingLane small(Lane::small, kWindow, budget);
  open(small);
  feed(small, message_of(kSmallMessage - 3));
  feed(small, message_of(kSmallMessage - 2), Violation::message_size);
  IncomingLane huge(Lane::huge, kWindow, budget);
  open(huge);
  feed(huge, "\xFF\xFF\xFF\x7F", Violation::message_size);
  IncomingLane endless(Lane::huge, kWindow, budget);
  open(endless);
  feed(endless, "\x80\x80\x80\x80", Violation::message_size);
  EXPECT_EQ(budget.used(), 0U);
}

TEST(IncomingLaneTest, ALargeMessageWaitsForMemory) {
  Budget budget(1'000'000);
  IncomingLane lane(Lane::large, kWindow, budget);
  open(lane);
  ASSERT_TRUE(budget.take(500'000)) << "owned by another user";
  const std::string message = message_of(600'000);
  const std::string_view rest = std::string_view(message).substr(IncomingLane::kAhead);
  feed(lane, std::string_view(message).substr(0, IncomingLane::kAhead));
  EXPECT_TRUE(lane.waits_for_memory());
  EXPECT_FALSE(lane.is_urgent());
  EXPECT_LT(lane.report().allowed, 10U);
  budget.give(500'000);
  EXPECT_TRUE(lane.is_urgent());
  EXPECT_FALSE(lane.waits_for_memory());
  EXPECT_EQ(budget.used(), 600'000U);
  static_cast<void>(lane.report());
  EXPECT_EQ(feed(lane, rest), std::vector<std::size_t>{600'000});
  EXPECT_EQ(budget.used(), 0U);
}

TEST(IncomingLaneTest, GoesOnInTheMiddleOfAMessage) {
  Budget budget(1'000'000);
  IncomingLane lane(Lane::large, kWindow, budget);
  open(lane);
  const std::string message = message_of(100'000);
  feed(lane, std::string_view(message).substr(0, 40'000));
  lane.stop();
  feed(lane, "x", Violation::beyond_credit);
  EXPECT_EQ(lane.offer(), IncomingLane::kAhead);
  ASSERT_EQ(lane.resume(0, true), Violation::none);
  EXPECT_EQ(lane.received(), 40'000U);
  EXPECT_EQ(feed(lane, std::string_view(message).substr(40'000)).size(), 1U);
}

TEST(IncomingLaneTest, ForAnotherSessionItBeginsAnew) {
  Budget budget(1'000'000);
  IncomingLane lane(Lane::large, kWindow, budget);
  open(lane);
  feed(lane, message_of(70'000).substr(0, 40'000));
  static_cast<void>(lane.offer());
  ASSERT_EQ(lane.resume(123'456, false), Violation::none);
  EXPECT_EQ(lane.received(), 123'456U);
  EXPECT_EQ(budget.used(), 0U);
  EXPECT_EQ(feed(lane, message_of(3)).size(), 1U);
  EXPECT_EQ(lane.resume(lane.received() + 1, true), Violation::gap);
  EXPECT_EQ(lane.resume(kMaxPosition + 1, false), Violation::hello_invalid);
}

TEST(IncomingLaneTest, ForgetsAnUnfinishedMessage) {
  Budget budget(1'000'000);
  IncomingLane lane(Lane::large, kWindow, budget);
  open(lane);
  feed(lane, message_of(10) + message_of(70'000).substr(0, 40'000));
  lane.forget_unfinished();
  EXPECT_EQ(lane.received(), message_of(10).size());
  EXPECT_EQ(budget.used(), 0U);
}

/// Takes all but the first five bytes of a message.
class Field final : public TailAllocator {
 public:
  std::vector<std::size_t> asked;
  bool wanted = true;

  TailBuffer allocate_tail(std::string_view beginning, std::size_t size) override {
    asked.push_back(size);
    const auto room = std::make_shared<std::string>(size - 5, '?');
    return wanted && beginning.size() >= 5 ? TailBuffer{5, room->data(), room} : TailBuffer{};
  }
};

TEST(IncomingLaneTest, ALargeMessageMayLandElsewhere) {
  constexpr std::size_t kSize = 3'000'000;
  for (const bool wanted : {true, false}) {
    Budget budget(kSize);
    Field field;
    field.wanted = wanted;
    IncomingLane lane(Lane::large, 2 * kSize, budget, &field);
    open(lane);
    const std::string message = message_of(kSize);
    IncomingLane::Body body;
    for (std::string_view left = message; !left.empty();) {
      std::string_view piece = left.substr(0, 60'001);
      ASSERT_EQ(lane.check_credit(piece.size()), Violation::none);
      left.remove_prefix(piece.size());
      ASSERT_EQ(lane.next(piece, body), Violation::none);
      static_cast<void>(lane.report());
    }
    EXPECT_EQ(field.asked, std::vector<std::size_t>{kSize});
    EXPECT_EQ(std::string(body.bytes) + std::string(body.tail.bytes), std::string(kSize, 'b'));
    EXPECT_EQ(body.tail.bytes.size(), wanted ? kSize - 5 : 0);
    EXPECT_EQ(body.tail.owner != nullptr, wanted);
    EXPECT_EQ(budget.used(), 0U);
    EXPECT_EQ(feed(lane, message_of(100'000).substr(0, 50'000)).size(), 0U);
    EXPECT_EQ(field.asked.size(), 1U) << "that one is quickly copied";
  }
}

TEST(IncomingLaneTest, WhatHasLandedOfAnUnfinishedMessageIsGivenBack) {
  Budget budget(3'000'000);
  Field field;
  IncomingLane lane(Lane::large, kWindow, budget, &field);
  open(lane);
  feed(lane, message_of(2'000'000).substr(0, 40'000));
  EXPECT_EQ(field.asked.size(), 1U);
  lane.forget_unfinished();
  EXPECT_EQ(budget.used(), 0U);
  EXPECT_EQ(feed(lane, message_of(3)).size(), 1U);
}

TEST(IncomingLaneTest, TakesWholeOnlyWhatIsSmallCompleteAndBeginsThere) {
  Budget budget(0);
  IncomingLane lane(Lane::small, kWindow, budget);
  open(lane);
  for (const std::string& stream : {message_of(20'000), message_of(200).substr(0, 201), std::string("\x80")}) {
    std::string_view bytes = stream;
    EXPECT_EQ(lane.take_whole(bytes).data(), nullptr);
    EXPECT_EQ(bytes, stream);
  }
  const std::string stream = message_of(200) + message_of(5);
  std::string_view bytes = stream;
  EXPECT_EQ(lane.take_whole(bytes), std::string(200, 'b'));
  EXPECT_EQ(bytes, message_of(5));
  EXPECT_EQ(lane.taken(), 202U);
  EXPECT_EQ(lane.received(), 202U);
  feed(lane, "\x10");
  EXPECT_EQ(lane.take_whole(bytes).data(), nullptr) << "these belong to the message that has begun";
}

}  // namespace
}  // namespace peercore::link
