#include "peercore/storage/lock_fairness.hpp"

#include <gtest/gtest.h>

#include <algorithm>

namespace peercore::storage {
namespace {

using std::chrono::milliseconds;
using Duration = LockFairness::Duration;

class Writer {
 public:
  // A transaction of that length, begun `pause` after the last one's turn was over.
  Duration transact(milliseconds length, bool others = false, milliseconds pause = milliseconds{0}) {
    const auto began = now_ + pause;
    now_ = began + length;
    const Duration left_alone = fairness_.held(began, now_, others);
    now_ += left_alone;
    return left_alone;
  }

  LockFairness::TimePoint now() const { return now_; }

 private:
  LockFairness fairness_;
  LockFairness::TimePoint now_{std::chrono::hours{1}};
};

TEST(LockFairness, NobodyElseCostsNothing) {
  Writer writer;
  for (int i = 0; i < 100; ++i) {
    EXPECT_EQ(writer.transact(milliseconds{10}), Duration{});
  }
}

TEST(LockFairness, OthersGetAsMuchTimeAsTheTransactionTook) {
  Writer writer;
  EXPECT_EQ(writer.transact(milliseconds{7}, true), milliseconds{7});
  EXPECT_EQ(writer.transact(milliseconds{3}), milliseconds{3});
}

TEST(LockFairness, ALongTransactionIsNotPaidBackInFull) {
  Writer writer;
  EXPECT_EQ(writer.transact(milliseconds{900}, true), LockFairness::kMaxPause);
}

TEST(LockFairness, OthersAreForgotten) {
  Writer writer;
  writer.transact(milliseconds{1}, true);
  EXPECT_EQ(writer.transact(milliseconds{1}, false, LockFairness::kRemembered), Duration{});
}

TEST(LockFairness, AFileHeldAllTheTimeIsFreeForAWholePollWithinAPollersPatience) {
  Writer writer;
  auto last_free = writer.now();
  for (int i = 0; i < 10'000; ++i) {
    if (writer.transact(milliseconds{5}) >= LockFairness::kWholePoll) {
      EXPECT_LE(writer.now() - last_free, milliseconds{5000});
      last_free = writer.now();
    }
  }
  EXPECT_LE(writer.now() - last_free, milliseconds{5000});
}

TEST(LockFairness, TheWholePollCostsLittle) {
  Writer writer;
  const auto began = writer.now();
  Duration free{};
  for (int i = 0; i < 10'000; ++i) {
    free += writer.transact(milliseconds{5});
  }
  EXPECT_GT(free, Duration{});
  EXPECT_LT(free * 100, (writer.now() - began) * 3);
}

TEST(LockFairness, AFileThatIsFreeAThirdOfTheTimeNeedsNoWholePoll) {
  Writer writer;
  for (int i = 0; i < 10'000; ++i) {
    EXPECT_EQ(writer.transact(milliseconds{2}, false, milliseconds{1}), Duration{});
  }
}

TEST(LockFairness, AnIdleTimeCountsAsAWholePoll) {
  Writer writer;
  for (int i = 0; i < 1'000; ++i) {
    const bool rests = i % 800 == 799;  // every four seconds
    EXPECT_EQ(writer.transact(milliseconds{5}, false, milliseconds{rests ? LockFairness::kWholePoll : milliseconds{0}}),
              Duration{});
  }
}

}  // namespace
}  // namespace peercore::storage
