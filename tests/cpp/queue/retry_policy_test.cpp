#include "peercore/queue/retry_policy.hpp"

#include <cstdint>
#include <limits>
#include <optional>
#include <vector>

#include "gtest/gtest.h"

namespace peercore::queue {
namespace {

using std::chrono::microseconds;
using std::chrono::seconds;
using std::chrono::sys_days;
using namespace std::chrono_literals;

constexpr std::int64_t kMin = std::numeric_limits<std::int64_t>::min();
constexpr std::int64_t kMax = std::numeric_limits<std::int64_t>::max();
constexpr double kNan = std::numeric_limits<double>::quiet_NaN();
constexpr Instant kAttempt = sys_days{2027y / 1 / 15} + 8h;
constexpr RetryPolicy kPlain{.jitter = 0.0};
constexpr RetryPolicy kTenth{.jitter = 0.1};

// ---- delays

TEST(RetryDelay, DoublesUpToFiveMinutes) {
  std::int64_t retry_count = 0;
  for (const seconds expected : {1s, 2s, 4s, 8s, 16s, 32s, 64s, 128s, 256s, 300s, 300s}) {
    EXPECT_EQ(kPlain.delay(retry_count, 0.5), expected) << retry_count;
    ++retry_count;
  }
  EXPECT_EQ(kPlain.delay(1'000'000, 0.5), 300s);
  EXPECT_EQ(kPlain.delay(kMax, 0.5), 300s);
}

// A foreign row may hold such a count; v1.2 computes 2 ** -1.
TEST(RetryDelay, HalvesBelowZero) {
  EXPECT_EQ(kPlain.delay(-1, 0.0), 500ms);
  EXPECT_EQ(kPlain.delay(-20, 0.0), 1us);
  EXPECT_EQ(kPlain.delay(kMin, 0.0), 0us);
}

TEST(RetryDelay, P24_JitterIsAddedNeverTaken) {
  EXPECT_EQ(kTenth.delay(3, 0.0), 8s);
  EXPECT_EQ(kTenth.delay(3, 0.5), 8400ms);
  EXPECT_EQ(kTenth.delay(3, 1.0), 8800ms);
  EXPECT_EQ(kTenth.delay(20, 1.0), 330s);
  for (int step = 0; step <= 1000; ++step) {
    const microseconds delay = kTenth.delay(5, step / 1000.0);
    EXPECT_GE(delay, 32s);
    EXPECT_LE(delay, 35200ms);
  }
}

TEST(RetryDelay, ChanceAndJitterOutOfRangeAreBrought) {
  EXPECT_EQ(kTenth.delay(0, -1.0), 1s);
  EXPECT_EQ(kTenth.delay(0, 7.0), 1100ms);
  EXPECT_EQ(kTenth.delay(0, kNan), 1s);
  EXPECT_EQ(RetryPolicy{.jitter = kNan}.delay(0, 1.0), 1s);
  EXPECT_EQ(RetryPolicy{.jitter = -3.0}.delay(0, 1.0), 1s);
  EXPECT_EQ(RetryPolicy{.jitter = 3.0}.delay(0, 1.0), 2s);
}

// ---- the next attempt, or none

// Fails a message again and again; the seconds waited before each new attempt.
std::vector<seconds> waits_until_given_up(std::optional<std::int64_t> max_retries) {
  std::vector<seconds> waits;
  for (std::int64_t count = 0; count < 20; ++count) {
    const auto next = kPlain.next_attempt(count, max_retries, kAttempt, 0.5);
    if (!next) {
      break;
    }
    waits.push_back(std::chrono::duration_cast<seconds>(*next - kAttempt));
  }
  return waits;
}

TEST(NextAttempt, P25_MaxRetriesCountsFailuresUntilTheLast) {
  EXPECT_EQ(waits_until_given_up(5), (std::vector<seconds>{1s, 2s, 4s, 8s}));
  EXPECT_EQ(waits_until_given_up(3), (std::vector<seconds>{1s, 2s}));
  EXPECT_EQ(waits_until_given_up(2), (std::vector<seconds>{1s}));
  EXPECT_TRUE(waits_until_given_up(1).empty());
  EXPECT_TRUE(waits_until_given_up(0).empty());
  EXPECT_TRUE(waits_until_given_up(-7).empty());
}

TEST(NextAttempt, P15_NoMaxRetriesMeansFive) { EXPECT_EQ(waits_until_given_up(std::nullopt), waits_until_given_up(5)); }

TEST(NextAttempt, ExtremeCountsNeitherOverflowNorTrap) {
  EXPECT_FALSE(kPlain.next_attempt(0, kMin, kAttempt, 0.5));
  EXPECT_FALSE(kPlain.next_attempt(kMin, kMin, kAttempt, 0.5));
  EXPECT_FALSE(kPlain.next_attempt(kMax, kMax, kAttempt, 0.5));
  EXPECT_FALSE(kPlain.next_attempt(kMax - 1, kMax, kAttempt, 0.5));
  EXPECT_EQ(kPlain.next_attempt(kMax - 2, kMax, kAttempt, 0.5), kAttempt + 300s);
  EXPECT_EQ(kPlain.next_attempt(kMin, kMax, kAttempt, 0.5), kAttempt);
}

TEST(NextAttempt, NeverLeavesTheYearsThatHaveAText) {
  EXPECT_EQ(kPlain.next_attempt(3, 10, kLatest - 1s, 0.0), kLatest);
  EXPECT_EQ(kPlain.next_attempt(3, 10, Instant::max(), 0.0), kLatest);
  EXPECT_EQ(kPlain.next_attempt(3, 10, Instant::min(), 0.0), kEarliest + 8s);
}

}  // namespace
}  // namespace peercore::queue
