#include "peercore/pool/latency_histogram.hpp"

#include <limits>

#include "gtest/gtest.h"

namespace peercore::pool {
namespace {

TEST(LatencyHistogram, ABoundBelongsToItsBucketAndAllLaterOnes) {
  LatencyHistogram histogram;
  histogram.record(Seconds{128e-6});
  histogram.record(Seconds{129e-6});
  EXPECT_EQ(histogram.count_up_to(0), 0U);
  EXPECT_EQ(histogram.count_up_to(1), 1U);
  EXPECT_EQ(histogram.count_up_to(2), 2U);
  EXPECT_EQ(histogram.count_up_to(LatencyHistogram::kBuckets - 1), 2U);
  EXPECT_DOUBLE_EQ(histogram.sum().count(), 257e-6);
}

TEST(LatencyHistogram, ADurationBeyondTheLastBoundIsOnlyInTheTotals) {
  LatencyHistogram histogram;
  histogram.record(Seconds{68.0});
  EXPECT_EQ(histogram.count_up_to(LatencyHistogram::kBuckets - 1), 0U);
  EXPECT_EQ(histogram.count(), 1U);
  EXPECT_EQ(histogram.sum().count(), 68.0);
}

TEST(LatencyHistogram, NegativeAndNanCountAsZero) {
  LatencyHistogram histogram;
  histogram.record(Seconds{-1.0});
  histogram.record(Seconds{std::numeric_limits<double>::quiet_NaN()});
  EXPECT_EQ(histogram.count_up_to(0), 2U);
  EXPECT_EQ(histogram.sum().count(), 0.0);
}

}  // namespace
}  // namespace peercore::pool
