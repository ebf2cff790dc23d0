// What it does on a slow line is in tests/sim.
#include "peercore/link/shaper.hpp"

#include <gtest/gtest.h>

#include <string>

#include "link/raw_peer.hpp"

namespace peercore::link {
namespace {

using testing::RawPeer;
using testing::TestPair;

constexpr std::string_view kReport = "a status report, which is much like the one before and the one after it";

// The bytes on the wire for a hundred messages, each in a record of its own.
std::uint64_t cost_of(TestPair& pair, const Message& message) {
  pair.run();
  const std::uint64_t before = pair.left.session().traffic().sent;
  for (int sent = 0; sent < 100; ++sent) {
    EXPECT_TRUE(pair.left.session().send(message).ok());
    pair.run();
    EXPECT_EQ(pair.right.messages.back(), testing::Kept(message));
  }
  return pair.left.session().traffic().sent - before;
}

TEST(ShaperTest, MessagesShareAContextOnlyIfAllAgree) {
  const Message report = testing::one_way("t", kReport);
  const std::uint64_t whole = 100 * kReport.size();
  TestPair by_default;
  EXPECT_GT(cost_of(by_default, report), whole);
  TestPair pair({.shared_compression = true});
  EXPECT_LT(cost_of(pair, report), 2 * whole / 3);
  EXPECT_GT(cost_of(pair, {MessageKind::one_way, 0, "t", kReport, Priority::normal, false}), whole);
  EXPECT_GT(cost_of(pair, {MessageKind::reply, kUncompressedResponse + 1, {}, kReport}), whole);
}

TEST(ShaperTest, AnUncompressedMessageLeavesNoTraceInTheContext) {
  const auto cost_of_guess = [](std::string_view guess) {
    TestPair pair({.shared_compression = true});
    pair.run();
    EXPECT_TRUE(pair.left.session().send(testing::one_way("t", kReport)).ok());
    EXPECT_TRUE(pair.left.session().send({MessageKind::one_way, 0, "t", "token=8f3k2j9dk4l1m0zq", {}, false}).ok());
    EXPECT_TRUE(pair.left.session().send({MessageKind::one_way, 0, "t", guess, {}}).ok());
    pair.run();
    return pair.left.session().traffic().sent;
  };
  EXPECT_EQ(cost_of_guess("token=8f3k2j9dk4l1m0zq"), cost_of_guess("token=qz0m1l4kd9j2k3f8"));
}

// By hand from docs/internals/formats/wire_format.md. The zstd frames have a raw block each.
TEST(ShaperTest, PackedFramesAndFurtherLanesAreReadAsDocumented) {
  using namespace std::string_literals;
  const std::string message = "\x05\x00\x01thi"s;
  const std::string packed = "\x0a\x29\x0b\x00\x00\x31\x00\x00"s + message;
  const std::string too_long = "\x08\x10\x06\x00\x28\x0b\x00\x02x"s;  // 16,385 times that letter
  for (const std::string& frames : {packed, "\x25\x06"s + message, too_long, "\x08\x10\x01?"s}) {
    testing::TestNode ours(1);
    testing::TestNode other(2);
    const auto link = ours.connect(crypto::LinkHandshake::Role::initiator, Seconds{0});
    RawPeer peer(other, *link, Seconds{0});
    ASSERT_TRUE(peer.make_hello().ok());
    static_cast<void>(peer.read());
    const bool valid = frames.ends_with(message);
    EXPECT_EQ(peer.send(frames).ok(), valid);
    EXPECT_EQ(ours.received, valid ? 1U : 0U);
  }
}

}  // namespace
}  // namespace peercore::link
