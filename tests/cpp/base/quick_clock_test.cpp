#include "peercore/base/quick_clock.hpp"

#include "gtest/gtest.h"

namespace peercore {
namespace {

using namespace std::chrono_literals;

// A processor of 2 GHz.
struct CountedClock : QuickClock {
  Cycles count = 0;
  Reading system{1'700'000'000s, Seconds{1000.0}};

  void read_after(std::chrono::nanoseconds passed, Cycles took = 100) {
    count += 2 * static_cast<Cycles>(passed.count());
    system.wall += passed;
    system.monotonic += passed;
    observe(count - took, system, count);
  }
  void settle() {
    for (int i = 0; i < 3; ++i) {
      EXPECT_FALSE(covers(count));
      read_after(20ms);
    }
  }
};

TEST(QuickClock, CountsOnForAStrideOnceTwoRatesAgree) {
  CountedClock clock;
  clock.settle();
  ASSERT_TRUE(clock.covers(clock.count + 100'000));
  EXPECT_LE(abs(clock.estimate(clock.count + 100'000).wall - (clock.system.wall + 50us)), 1ns);
  EXPECT_FALSE(clock.covers(clock.count + QuickClock::kStride));
  EXPECT_FALSE(clock.covers(clock.count - 1)) << "another processor's count";
}

TEST(QuickClock, DoesNotCountOnFromAnInterruptedReading) {
  CountedClock clock;
  clock.settle();
  clock.read_after(1ms, 10'000);
  EXPECT_FALSE(clock.covers(clock.count));
  clock.read_after(1us);
  EXPECT_TRUE(clock.covers(clock.count));
}

TEST(QuickClock, FollowsAStepOfTheWallClock) {
  CountedClock clock;
  clock.settle();
  clock.system.wall -= 1h;
  clock.read_after(20ms);
  ASSERT_TRUE(clock.covers(clock.count));
  EXPECT_EQ(clock.estimate(clock.count).wall, clock.system.wall);
}

TEST(QuickClock, DistrustsACountThatHasJumped) {
  for (const QuickClock::Cycles to : {QuickClock::Cycles{0}, QuickClock::Cycles{1} << 40U}) {
    CountedClock clock;
    clock.settle();
    clock.count = to;
    clock.read_after(20ms);
    EXPECT_FALSE(clock.covers(clock.count));
  }
}

TEST(QuickClock, StaysBetweenTwoReadingsOfTheSystem) {
  QuickClock clock;
  for (int i = 0; i < 1'000'000; ++i) {
    const auto before = SystemClock::exact_wall();
    const auto quick = clock.now().wall;
    ASSERT_TRUE(before - 5us <= quick && quick <= SystemClock::exact_wall() + 5us) << (quick - before).count();
  }
}

}  // namespace
}  // namespace peercore
