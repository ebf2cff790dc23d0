#include "peercore/base/assert.hpp"

#include <gtest/gtest.h>

namespace peercore {
namespace {

TEST(AssertDeathTest, ABrokenInvariantEndsTheProcessAndNamesItself) {
  const int slots = 3;
  PEERCORE_ASSERT(slots == 3);
  EXPECT_DEATH(PEERCORE_ASSERT(slots < 3), "assert_test.cpp:[0-9]+: assertion failed: slots < 3");
}

TEST(Assert, WhenOffTheConditionIsNotEvaluated) {
  int evaluations = 0;
  const auto holds = [&] { return ++evaluations < 0; };
  assertions_enabled = false;
  PEERCORE_ASSERT(holds());
  assertions_enabled = true;
  EXPECT_EQ(evaluations, 0);
}

}  // namespace
}  // namespace peercore
