#include "peercore/wire/cbor/real.hpp"

#include <bit>
#include <cmath>
#include <limits>
#include <string>

#include "gtest/gtest.h"
#include "peercore/base/hex.hpp"
#include "peercore/wire/cbor/head.hpp"
#include "wire/cbor/hex.hpp"

namespace peercore::wire::cbor {
namespace {

std::string written(double value) {
  char bytes[kMaxHeadBytes];
  return to_hex({bytes, put_real(bytes, value)});
}

TEST(CborReal, NarrowestFormatThatKeepsTheValue) {
  EXPECT_EQ(written(0.0), "f90000");
  EXPECT_EQ(written(-0.0), "f98000");
  EXPECT_EQ(written(1.0), "f93c00");
  EXPECT_EQ(written(-4.0), "f9c400");
  EXPECT_EQ(written(65504.0), "f97bff") << "the greatest half";
  EXPECT_EQ(written(65536.0), "fa47800000");
  EXPECT_EQ(written(0x1p-14), "f90400") << "the least normal half";
  EXPECT_EQ(written(0x1p-24), "f90001") << "the least half";
  EXPECT_EQ(written(0x3p-25), "fa33c00000") << "a bit too fine for a half";
  EXPECT_EQ(written(0x1p-25), "fa33000000");
  EXPECT_EQ(written(3.4028234663852886e+38), "fa7f7fffff") << "the greatest single";
  EXPECT_EQ(written(0x1p128), "fb47f0000000000000");
  EXPECT_EQ(written(0x1p-149), "fa00000001") << "the least single";
  EXPECT_EQ(written(0x3p-150), "fb36a8000000000000");
  EXPECT_EQ(written(0x1p-150), "fb3690000000000000");
  EXPECT_EQ(written(1.1), "fb3ff199999999999a");
  EXPECT_EQ(written(5e-324), "fb0000000000000001");
  EXPECT_EQ(written(std::numeric_limits<double>::infinity()), "f97c00");
  EXPECT_EQ(written(-std::numeric_limits<double>::infinity()), "f9fc00");
}

TEST(CborReal, OneNan) {
  EXPECT_EQ(written(std::numeric_limits<double>::quiet_NaN()), "f97e00");
  EXPECT_EQ(written(std::bit_cast<double>(0xFFF0'0000'0000'0001U)), "f97e00");
}

TEST(CborReal, EveryHalfThereAndBack) {
  for (unsigned bits = 0; bits <= 0xFFFF; ++bits) {
    const double value = half_value(static_cast<std::uint16_t>(bits));
    char bytes[kMaxHeadBytes];
    const std::string found = to_hex({bytes, put_real(bytes, value)});
    char expected[3] = {first_byte(Major::simple, kTwoBytesFollow)};
    put_number<2>(expected + 1, std::isnan(value) ? 0x7E00U : bits);
    ASSERT_EQ(found, to_hex({expected, sizeof expected}));
  }
}

// The compiler's own conversion is the other opinion.
TEST(CborReal, SinglesOfAllSizes) {
  for (std::uint64_t bits = 1; bits < 0x7F80'0000U; bits += 0x1'2345U) {
    const auto single = std::bit_cast<float>(static_cast<std::uint32_t>(bits));
    char bytes[kMaxHeadBytes];
    const std::string found(bytes, put_real(bytes, single));
    if (found.size() == 3) {
      ASSERT_EQ(half_value(static_cast<std::uint16_t>(get_number<2>(found.data() + 1))), double{single});
    } else {
      ASSERT_EQ(found.size(), 5U) << single;
      ASSERT_EQ(get_number<4>(found.data() + 1), bits);
    }
  }
}

}  // namespace
}  // namespace peercore::wire::cbor
