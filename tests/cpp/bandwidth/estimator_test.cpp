#include "peercore/bandwidth/estimator.hpp"

#include <gtest/gtest.h>

namespace peercore::bandwidth {
namespace {

TEST(EstimatorTest, NeitherTheWayBackNorADriftingClockIsAQueue) {
  DelayEstimator way_back;
  DelayEstimator drift;
  DelayEstimator queue;
  for (int second = 0; second < 200; ++second) {
    const Seconds more{second * 1e-3};
    way_back.add(Seconds{0.02} + more, Seconds{-777}, Seconds{second});
    drift.add(Seconds{0.02}, Seconds{-777} + more, Seconds{second});
    queue.add(Seconds{0.02} + more, Seconds{-777} + more, Seconds{second});
  }
  EXPECT_EQ(way_back.queue_delay(), Seconds{0});
  EXPECT_EQ(drift.queue_delay(), Seconds{0});
  EXPECT_NEAR(queue.queue_delay().count(), 0.2, 0.005);
}

TEST(EstimatorTest, AQueueBetweenTheHandshakeAndTheFirstProbeIsSeen) {
  DelayEstimator delays;
  delays.add_handshake(Seconds{0.02}, Seconds{0});
  EXPECT_NEAR(delays.add(Seconds{0.03}, Seconds{-777}, Seconds{1}).count(), 0.01, 1e-6);
}

TEST(EstimatorTest, TheBaseDelayFollowsALongerRoute) {
  BaseDelay base;
  base.add(Seconds{0.01}, Seconds{0});
  EXPECT_GT(base.add(Seconds{0.1}, Seconds{301}), Seconds{0.08});
  EXPECT_EQ(base.add(Seconds{0.1}, Seconds{602}), Seconds{0});
}

TEST(EstimatorTest, LightTrafficLeavesAMeasuredRateAlone) {
  RateEstimator rates;
  Seconds now{0};
  rates.set_busy(true, now);
  for (int sample = 0; sample < 100; ++sample) {
    rates.on_delivered(10'000, RateEstimator::Strain::line, now += Seconds{0.01});
  }
  for (int sample = 0; sample < 100; ++sample) {
    rates.set_busy(false, now);
    rates.set_busy(true, now += Seconds{0.05});
    rates.on_delivered(1000, RateEstimator::Strain::none, now += Seconds{0.0001});
  }
  EXPECT_NEAR(rates.rate(), 1e6, 1e4);
}

}  // namespace
}  // namespace peercore::bandwidth
