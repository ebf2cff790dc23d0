#include "peercore/base/backoff.hpp"

#include <gtest/gtest.h>

#include <cstdint>
#include <limits>

namespace peercore {
namespace {

TEST(Backoff, DoublesUpToTheMaximum) {
  EXPECT_EQ(backoff_delay(0, Seconds{0.5}, Seconds{3}), Seconds{0.5});
  EXPECT_EQ(backoff_delay(2, Seconds{0.5}, Seconds{3}), Seconds{2});
  EXPECT_EQ(backoff_delay(3, Seconds{0.5}, Seconds{3}), Seconds{3});
  EXPECT_EQ(backoff_delay(-1, Seconds{0.5}, Seconds{3}), Seconds{0.25});
}

TEST(Backoff, NoCountOverflows) {
  constexpr auto kMax = std::numeric_limits<std::int64_t>::max();
  EXPECT_EQ(backoff_delay(kMax, Seconds{1e9}, Seconds{3}), Seconds{3});
  EXPECT_EQ(backoff_delay(kMax, Seconds{0}, Seconds{3}), Seconds{0});
}

}  // namespace
}  // namespace peercore
