#include "peercore/base/platform/system.hpp"

#include <gtest/gtest.h>

#include <array>
#include <bit>
#include <random>
#include <string>

namespace peercore::platform {
namespace {

void expect_as_from_chars(const std::string& number) {
  const std::string text = number + "7";  // not part of the range
  const char* const last = text.data() + number.size();
  double ours = 1;
  double expected = 1;
  const auto result = parse_double(text.data(), last, ours);
  const auto reference = std::from_chars(text.data(), last, expected);
  EXPECT_EQ(result.ec, reference.ec) << number;
  EXPECT_EQ(result.ptr, last) << number;
  EXPECT_EQ(std::bit_cast<std::uint64_t>(ours), std::bit_cast<std::uint64_t>(expected)) << number;
}

TEST(PlatformSystem, ParsesDoublesAsFromCharsDoes) {
  for (const char* number : {"0.0", "-0.0", "0e999", "0.1", "1E+2", "1e999", "-1e999", "1e-999", "9007199254740993.0",
                             "1.7976931348623157e308", "2.2250738585072014e-308"}) {
    expect_as_from_chars(number);
  }
  std::mt19937_64 random(1);
  for (int i = 0; i < 2000; ++i) {
    const int exponent = static_cast<int>(random() % 560) - 280;
    expect_as_from_chars(std::to_string(random()) + "." + std::to_string(random()) + "e" + std::to_string(exponent));
  }
}

TEST(PlatformSystem, FillsTheWholeBufferWithRandomBytes) {
  std::array<std::uint8_t, 256> bytes{};
  ASSERT_TRUE(fill_random(bytes));
  for (const std::span<std::uint8_t> part : {std::span(bytes).first(16), std::span(bytes).last(16)}) {
    EXPECT_NE(std::string(part.begin(), part.end()), std::string(16, '\0'));
  }
}

TEST(PlatformSystem, TheCoarseClockIsNeverAheadOfTheExactOne) {
  timespec coarse{};
  timespec exact{};
  ASSERT_EQ(::clock_gettime(coarse_monotonic_clock(), &coarse), 0);
  ASSERT_EQ(::clock_gettime(monotonic_clock(), &exact), 0);
  EXPECT_LE(std::pair(coarse.tv_sec, coarse.tv_nsec), std::pair(exact.tv_sec, exact.tv_nsec));
}

}  // namespace
}  // namespace peercore::platform
