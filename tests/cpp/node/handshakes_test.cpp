#include "peercore/node/handshakes.hpp"

#include <gtest/gtest.h>

#include <optional>

namespace peercore::node {
namespace {

TEST(HandshakesTest, TheOldestGoesWhenThereAreTooMany) {
  Handshakes handshakes(2, 2);
  EXPECT_EQ(handshakes.begin(1, "a"), std::nullopt);
  EXPECT_EQ(handshakes.begin(2, "b"), std::nullopt);
  EXPECT_EQ(handshakes.begin(3, "c"), 1U);
  handshakes.end(1);
  EXPECT_EQ(handshakes.size(), 2U);
  handshakes.end(2);
  EXPECT_EQ(handshakes.begin(4, "d"), std::nullopt);
}

TEST(HandshakesTest, ASourceWithTooManyLosesItsOwn) {
  Handshakes handshakes(10, 2);
  EXPECT_EQ(handshakes.begin(1, "honest"), std::nullopt);
  EXPECT_EQ(handshakes.begin(2, "greedy"), std::nullopt);
  EXPECT_EQ(handshakes.begin(3, "greedy"), std::nullopt);
  EXPECT_EQ(handshakes.begin(4, "greedy"), 2U);
  handshakes.end(2);
  EXPECT_EQ(handshakes.begin(5, "greedy"), 3U);
  EXPECT_EQ(handshakes.begin(6, "honest"), std::nullopt);
}

TEST(HandshakesTest, EndingTwiceOrNeverBegunChangesNothing) {
  Handshakes handshakes(10, 1);
  EXPECT_EQ(handshakes.begin(1, "a"), std::nullopt);
  handshakes.end(1);
  handshakes.end(1);
  handshakes.end(7);
  EXPECT_EQ(handshakes.size(), 0U);
  EXPECT_EQ(handshakes.begin(2, "a"), std::nullopt);
}

TEST(HandshakesTest, UnixSocketsShareTheLimitOfAll) {
  Handshakes handshakes(3, 1);
  EXPECT_EQ(handshakes.begin(1, ""), std::nullopt);
  EXPECT_EQ(handshakes.begin(2, ""), std::nullopt);
  EXPECT_EQ(handshakes.begin(3, ""), std::nullopt);
  EXPECT_EQ(handshakes.begin(4, ""), 1U);
}

}  // namespace
}  // namespace peercore::node
