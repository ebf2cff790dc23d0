#include "peercore/bandwidth/priority.hpp"

#include <gtest/gtest.h>

#include <array>

namespace peercore::bandwidth {
namespace {

TEST(PrioritySchedulerTest, EachGetsTwiceTheBytesOfTheNextWhateverItsSizes) {
  PriorityScheduler scheduler;
  std::array<double, kPriorities> sent{};
  for (int turn = 0; turn < 100'000; ++turn) {
    const Priority next = scheduler.next(0b11111);
    const std::size_t size = next == Priority::normal ? 100 : 5000;
    scheduler.charge(next, size);
    sent[static_cast<std::size_t>(next)] += static_cast<double>(size);
  }
  for (std::size_t index = 1; index < kPriorities; ++index) {
    EXPECT_NEAR(sent[index - 1] / sent[index], 2, 0.05);
  }
}

TEST(PrioritySchedulerTest, ACriticalBurstGoesFirstButIdlingEarnsNoMore) {
  PriorityScheduler scheduler;
  for (int turn = 0; turn < 10'000; ++turn) {
    scheduler.charge(Priority::normal, 1000);
  }
  int burst = 0;
  for (; scheduler.next(bit_of(Priority::critical) | bit_of(Priority::low)) == Priority::critical; ++burst) {
    scheduler.charge(Priority::critical, 1024);
  }
  EXPECT_NEAR(burst, 64, 1);
}

}  // namespace
}  // namespace peercore::bandwidth
