#include "peercore/link/liveness.hpp"

#include <gtest/gtest.h>

namespace peercore::link {
namespace {

constexpr Seconds kStart{100};

TEST(LivenessTest, AsksAfterASilence) {
  Liveness liveness(Seconds{30}, Seconds{10}, kStart);
  EXPECT_EQ(liveness.next_time(), Seconds{130});
  liveness.on_time(Seconds{129});
  EXPECT_FALSE(liveness.ping_due());
  liveness.on_time(Seconds{130});
  EXPECT_TRUE(liveness.ping_due());
  EXPECT_EQ(liveness.next_time(), Seconds{140});
  EXPECT_FALSE(liveness.is_silent(Seconds{139}));
  EXPECT_TRUE(liveness.is_silent(Seconds{140})) << "also when the ping could not be written";
}

TEST(LivenessTest, AnythingIsASignOfLife) {
  Liveness liveness(Seconds{30}, Seconds{10}, kStart);
  liveness.probe(Seconds{101});
  EXPECT_EQ(liveness.ping(Seconds{101}), 1U);
  EXPECT_FALSE(liveness.ping_due());
  liveness.on_received(Seconds{105});
  EXPECT_FALSE(liveness.is_silent(Seconds{120}));
  EXPECT_EQ(liveness.next_time(), Seconds{135});
}

TEST(LivenessTest, AskingAgainGrantsNoMoreTime) {
  Liveness liveness(Seconds{30}, Seconds{10}, kStart);
  liveness.probe(Seconds{101});
  liveness.probe(Seconds{109});
  EXPECT_TRUE(liveness.is_silent(Seconds{111}));
}

TEST(LivenessTest, MeasuresTheLastPing) {
  Liveness liveness(Seconds{30}, Seconds{10}, kStart);
  EXPECT_EQ(liveness.round_trip(), std::nullopt);
  const std::uint64_t first = liveness.ping(Seconds{101});
  const std::uint64_t second = liveness.ping(Seconds{102});
  liveness.on_pong(first, Seconds{103});
  EXPECT_EQ(liveness.round_trip(), std::nullopt);
  liveness.on_pong(second, Seconds{104});
  EXPECT_EQ(liveness.round_trip(), Seconds{2});
  liveness.on_pong(second, Seconds{109});
  EXPECT_EQ(liveness.round_trip(), Seconds{2}) << "an answer counts once";
}

TEST(LivenessTest, MeasuresAPeerThatIsNeverSilent) {
  Liveness liveness(Seconds{30}, Seconds{10}, kStart);
  liveness.on_received(Seconds{129});
  EXPECT_FALSE(liveness.ping_due());
  liveness.on_received(Seconds{130});
  EXPECT_TRUE(liveness.ping_due());
  EXPECT_FALSE(liveness.is_silent(Seconds{145})) << "it does not have to answer";
  EXPECT_EQ(liveness.next_time(), Seconds{160});
  EXPECT_EQ(liveness.ping(Seconds{131}), 1U);
  liveness.on_received(Seconds{159});
  EXPECT_FALSE(liveness.ping_due());
}

}  // namespace
}  // namespace peercore::link
