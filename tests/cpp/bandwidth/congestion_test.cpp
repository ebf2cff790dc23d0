#include "peercore/bandwidth/congestion.hpp"

#include <gtest/gtest.h>

namespace peercore::bandwidth {
namespace {

TEST(CongestionTest, RisesAtOnceAndFallsAfterASecond) {
  CongestionGauge gauge;
  EXPECT_FALSE(gauge.update(Seconds{0.04}, Seconds{10}));
  EXPECT_TRUE(gauge.update(Seconds{3}, Seconds{10.1}));
  EXPECT_EQ(name_of(gauge.level()), "severe");
  EXPECT_FALSE(gauge.update(Seconds{0.1}, Seconds{11}));
  EXPECT_TRUE(gauge.update(Seconds{0.1}, Seconds{11.2}));
  EXPECT_EQ(name_of(gauge.level()), "light");
}

}  // namespace
}  // namespace peercore::bandwidth
