// What a peer with valid keys may send, and what it may not.

#include <gtest/gtest.h>

#include <array>
#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "link/raw_peer.hpp"

namespace peercore::link {
namespace {

using testing::Kept;
using testing::one_way;
using testing::RawPeer;
using testing::TestNode;
using testing::TestPair;

constexpr Seconds kNow{1000.0};

char kind(FrameKind kind, std::size_t lane = 0) { return static_cast<char>(static_cast<std::size_t>(kind) + lane); }

class LinkReceiveTest : public ::testing::Test {
 protected:
  void make_hello() {
    ASSERT_TRUE(peer.make_hello().ok());
    EXPECT_FALSE(peer.read().empty()) << "the node's greeting";
  }

  TestNode node{1};
  TestNode other{2};
  std::unique_ptr<Link> link = node.connect(crypto::LinkHandshake::Role::initiator, kNow);
  RawPeer peer{other, *link, kNow};
};

TEST_F(LinkReceiveTest, TakesManyFramesFromARecord) {
  make_hello();
  const std::string message("\x05\x00\x01thi", 6);
  ASSERT_TRUE(peer.send(RawPeer::data_frame(message + message) + std::string("\x83\x04skip", 6) + "\x02\x07" +
                        RawPeer::data_frame(message, 2))
                  .ok());
  EXPECT_EQ(node.received, 3U);
  EXPECT_EQ(node.messages[0].payload, "hi");
  const std::vector<std::string> answer = peer.read();
  ASSERT_FALSE(answer.empty());
  EXPECT_EQ(answer.back().substr(answer.back().find('\x0b'), 2), "\x0b\x07") << "the pong";
}

TEST_F(LinkReceiveTest, EndsWithANamedErrorAtEveryViolation) {
  const std::string huge = RawPeer::number(std::uint64_t{1} << 63U);
  const std::pair<Violation, std::string> wrong[] = {
      {Violation::frame_unknown, std::string(1, '\0')},
      {Violation::frame_unknown, "\x7F"},
      {Violation::frame_unknown, "\xC0"},
      {Violation::frame_unknown, "\x1C"},
      {Violation::frame_cut, "\x02"},
      {Violation::frame_cut,
       "\x90\x05"
       "abcd"},
      {Violation::frame_early, RawPeer::greeting_frame({})},
      {Violation::rekey_misplaced, std::string{kind(FrameKind::rekey), kind(FrameKind::drained)}},
      {Violation::beyond_credit, RawPeer::data_frame(std::string(10, 'x'), 1)},
      {Violation::acknowledged_unsent, kind(FrameKind::report) + std::string("\x01\x00", 2)},
      {Violation::credit_overflow, kind(FrameKind::report) + std::string(1, '\0') + huge},
      {Violation::message_size, RawPeer::data_frame("\xFF\xFF\x7F")},
      {Violation::message_size, RawPeer::data_frame("\xFF\xFF\x7F", 3)},
      {Violation::message_broken, RawPeer::data_frame(std::string("\x02\x08\x00", 3))},
      {Violation::payload_broken, RawPeer::data_frame(std::string("\x06\x04\x00\x10"
                                                                  "abc",
                                                                  7))},
      {Violation::payload_bomb, RawPeer::data_frame(std::string("\x06\x04\x00\xFF\xFF\x7F"
                                                                "a",
                                                                7))},
  };
  for (const auto& [violation, frames] : wrong) {
    SCOPED_TRACE(text_of(violation));
    TestNode victim(1);
    victim.session().hold(violation == Violation::beyond_credit ? Hold::all : Hold::none);
    const auto attacked = victim.connect(crypto::LinkHandshake::Role::initiator, kNow);
    RawPeer attacker(other, *attacked, kNow);
    ASSERT_TRUE(attacker.make_hello().ok());
    attacker.read();
    const Result<void> taken = attacker.send(frames);
    ASSERT_FALSE(taken);
    EXPECT_EQ(taken.error().code, Errc::link_protocol);
    EXPECT_EQ(taken.error().detail, text_of(violation));
    EXPECT_TRUE(attacked->ended());
    EXPECT_EQ(attacked->reason(), Reason::protocol_error);
    EXPECT_EQ(victim.link_context().counters().violations_by_kind[static_cast<std::size_t>(violation)], 1U);
    EXPECT_EQ(attacker.read().back(), std::string({kind(FrameKind::end), static_cast<char>(Reason::protocol_error)}));
    EXPECT_EQ(victim.session().link(), nullptr);
  }
}

TEST(LinkFeaturesTest, APeerThatLacksAFeatureIsRejectedAfterTheHandshake) {
  for (const std::uint32_t features : {0U, kBandwidthFeature, kPunchFeature}) {
    TestPair pair({}, features);
    pair.run();
    EXPECT_EQ(pair.left.opened, 0U);
    EXPECT_EQ(pair.left_link->reason(), Reason::protocol_error);
    EXPECT_EQ(pair.left.link_context().counters().handshakes_failed, 1U);
    EXPECT_EQ(pair.left.link_context().counters().violations, 0U);
  }
}

TEST(LinkUnpackingTest, WhatUnpacksToMuchWaitsForTheNextTurn) {
  constexpr std::uint64_t kMessages = 100;
  constexpr std::uint64_t kMaxAtOnce = PayloadCodec::kMaxUnpacked / 60'000 + 1;
  // Each message is a backlog in so short a queue, and is compressed whole.
  TestPair pair({.max_queue_bytes = 512 << 10, .senders_wait = false});
  pair.run();
  for (std::uint64_t i = 0; i < kMessages; ++i) {
    const std::string payload = std::to_string(i) + std::string(60'000, 'x');
    ASSERT_TRUE(pair.left.session().send(one_way("t", payload), {.lane = i % 3 == 0 ? Lane::large : Lane::small}).ok());
  }
  pair.move(*pair.left_link, *pair.right_link);
  while (pair.right_link->is_behind()) {
    const std::uint64_t before = pair.right.received;
    ASSERT_TRUE(pair.right_link->receive({}, pair.now).ok());
    EXPECT_EQ(pair.right.received, before) << "what has come was not acted upon yet";
    pair.move(*pair.right_link, *pair.left_link);
    ASSERT_TRUE(pair.right_link->receive({}, pair.now).ok());
    EXPECT_LE(pair.right.received - before, kMaxAtOnce);
    ASSERT_GT(pair.right.received, before);
  }
  ASSERT_EQ(pair.right.received, kMessages);
  std::array<int, 2> last{-1, -1};
  for (const Kept& message : pair.right.messages) {
    const int number = std::stoi(message.payload);
    EXPECT_GT(number, std::exchange(last[number % 3 == 0 ? 1 : 0], number)) << "in each lane's order";
  }
}

TEST(LinkUnpackingTest, CompressedFramesCountTowardsTheSameLimit) {
  TestPair pair({.shared_compression = true});
  pair.run();
  const std::string payload(10'000, 'x');
  for (int i = 0; i < 100; ++i) {
    for (const Priority priority : {Priority::high, Priority::normal, Priority::low}) {
      ASSERT_TRUE(pair.left.session().send({MessageKind::one_way, 0, "t", payload, priority}).ok());
    }
  }
  pair.move(*pair.left_link, *pair.right_link);
  EXPECT_TRUE(pair.right_link->is_behind());
  EXPECT_LE(pair.right.received, PayloadCodec::kMaxUnpacked / payload.size() + 2);
  pair.run();
  EXPECT_EQ(pair.right.received, 300U);
}

TEST_F(LinkReceiveTest, NothingComesBeforeTheGreeting) {
  const Result<void> early = peer.send("\x02\x01");
  ASSERT_FALSE(early);
  EXPECT_EQ(early.error().detail, text_of(Violation::frame_early));
}

TEST_F(LinkReceiveTest, AGreetingMustFitWhatIsKnown) {
  const auto refuses = [&](const Hello& hello, Violation violation) {
    TestNode victim(1);
    const auto attacked = victim.connect(crypto::LinkHandshake::Role::initiator, kNow);
    RawPeer attacker(other, *attacked, kNow);
    const Result<void> taken = attacker.send(RawPeer::greeting_frame(hello));
    ASSERT_FALSE(taken);
    EXPECT_EQ(taken.error().detail, text_of(violation));
  };
  Hello hello;
  hello.session[0] = 9;
  hello.lanes[1].first = ~std::uint64_t{0};
  refuses(hello, Violation::hello_invalid);
  hello.lanes[1].first = 0;
  hello.known[0] = 77;
  hello.lanes[0].window = ~std::uint64_t{0};
  refuses(hello, Violation::hello_invalid);
}

TEST_F(LinkReceiveTest, RecordsThatWereAlteredRepeatedOrMovedEndTheLink) {
  make_hello();
  std::string first;
  std::string second;
  ASSERT_TRUE(peer.sending().seal("\x02\x01", first).ok());
  ASSERT_TRUE(peer.sending().seal("\x02\x02", second).ok());
  const Result<void> moved = peer.send_sealed(second);
  ASSERT_FALSE(moved);
  EXPECT_EQ(moved.error().detail, text_of(Violation::record_forged));
}

TEST_F(LinkReceiveTest, FollowsAChangeOfKey) {
  make_hello();
  ASSERT_TRUE(peer.send(std::string{kind(FrameKind::rekey)}).ok());
  EXPECT_FALSE(peer.send("\x02\x01").ok()) << "still the old key";
}

TEST_F(LinkReceiveTest, SaysWhyThePeerEnded) {
  make_hello();
  const Result<void> taken = peer.send(std::string{kind(FrameKind::end), static_cast<char>(Reason::internal_error)});
  ASSERT_FALSE(taken);
  EXPECT_EQ(taken.error().code, Errc::link_lost);
  EXPECT_EQ(taken.error().detail, "the peer ended the link: internal error");
  EXPECT_TRUE(peer.read().empty()) << "nothing is left to say";
}

/// A large message of which the first bytes have come, so that long records are decrypted into its memory.
class LargeMessageTest : public LinkReceiveTest {
 protected:
  static constexpr std::size_t kLane = 1;
  static constexpr std::size_t kLong = 10'000;

  void SetUp() override {
    make_hello();
    for (std::size_t i = 0; payload.size() < 6 * kLong; ++i) {
      payload += std::to_string(i);
    }
    stream = RawPeer::number(3 + payload.size()) + std::string("\x00\x01t", 3) + payload;
    ASSERT_TRUE(peer.send(frame(100)).ok());
  }
  /// With the next bytes of the message.
  std::string frame(std::size_t size) {
    const std::string bytes = stream.substr(0, size);
    stream.erase(0, size);
    return RawPeer::data_frame(bytes, kLane);
  }
  void finish() {
    while (!stream.empty()) {
      ASSERT_TRUE(peer.send(frame(kLong)).ok());
    }
    ASSERT_FALSE(node.messages.empty());
    EXPECT_EQ(node.messages.back().payload, payload);
  }

  std::string payload;
  std::string stream;
};

TEST_F(LargeMessageTest, ArrivesFromRecordsThatHoldNothingElse) { finish(); }

TEST_F(LargeMessageTest, IsNotHarmedByLongRecordsOfAnotherForm) {
  const std::string other_payload(kLong, 'o');
  const std::string small = RawPeer::number(3 + kLong) + std::string("\x00\x01t", 3) + other_payload;
  ASSERT_TRUE(peer.send(RawPeer::data_frame(small)).ok());
  ASSERT_TRUE(peer.send(frame(kLong) + "\x02\x07").ok());
  ASSERT_TRUE(peer.send("\x02\x08" + frame(kLong)).ok());
  const std::string few = frame(5);
  ASSERT_TRUE(peer.send(few + frame(kLong)).ok());
  finish();
  ASSERT_EQ(node.messages.size(), 2U);
  EXPECT_EQ(node.messages[0].payload, other_payload);
  EXPECT_NE(peer.read().back().find("\x0b\x08"), std::string::npos) << "the pong";
}

TEST_F(LargeMessageTest, GetsNothingOfAForgedRecord) {
  std::string sealed;
  ASSERT_TRUE(peer.sending().seal(frame(kLong), sealed).ok());
  sealed[kLong / 2] = static_cast<char>(sealed[kLong / 2] ^ 1);
  EXPECT_FALSE(peer.send_sealed(sealed).ok());
  EXPECT_EQ(node.link_context().counters().violations_by_kind[static_cast<std::size_t>(Violation::record_forged)], 1U);
  EXPECT_EQ(node.received, 0U);
}

}  // namespace
}  // namespace peercore::link
