#include "peercore/bandwidth/pacer.hpp"

#include <gtest/gtest.h>

namespace peercore::bandwidth {
namespace {

TEST(PacerTest, ASendOfAnySizeGoesAndIsPaidForAfterwards) {
  Pacer pacer;
  pacer.charge(1'000'000, Seconds{0});
  EXPECT_TRUE(pacer.is_due(Seconds{0})) << "no limit";
  pacer.set_rate(1000, Seconds{0});
  pacer.charge(5000, Seconds{0});
  EXPECT_FALSE(pacer.is_due(Seconds{4.9}));
  EXPECT_TRUE(pacer.is_due(Seconds{5}));
}

TEST(PacerTest, ALateSenderCatchesUpButAnIdleOneSavesNothing) {
  Pacer pacer;
  pacer.set_rate(1000, Seconds{0});
  pacer.charge(1000, Seconds{0.05});
  EXPECT_EQ(pacer.next_time(), Seconds{1});
  pacer.charge(1000, Seconds{60});
  EXPECT_EQ(pacer.next_time(), Seconds{61});
}

TEST(PacerTest, ADebtIsPaidAtTheNewRate) {
  Pacer pacer;
  pacer.set_rate(1, Seconds{0});
  pacer.charge(1000, Seconds{0});
  pacer.set_rate(1000, Seconds{0});
  EXPECT_EQ(pacer.next_time(), Seconds{1});
  pacer.set_rate(kUnlimited, Seconds{0});
  EXPECT_TRUE(pacer.is_due(Seconds{0}));
}

}  // namespace
}  // namespace peercore::bandwidth
