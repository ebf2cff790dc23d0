#include "peercore/wire/json/real.hpp"

#include <array>
#include <string>

#include "gtest/gtest.h"

namespace peercore::wire::json {
namespace {

std::string written(double number) {
  std::array<char, kRealRoom> room{};
  return {room.data(), put_real(room.data(), number)};
}

TEST(Real, IsWrittenAsReprWritesIt) {
  EXPECT_EQ(written(0.1), "0.1");
  EXPECT_EQ(written(0.1 + 0.2), "0.30000000000000004");
  EXPECT_EQ(written(-0.0123456789F), "-0.012345679104328156");
  EXPECT_EQ(written(100), "100.0");
  EXPECT_EQ(written(9007199254740991), "9007199254740991.0");
  EXPECT_EQ(written(0.0001), "0.0001");
  EXPECT_EQ(written(0.00001), "1e-05");
  EXPECT_EQ(written(1e16), "1e+16");
  EXPECT_EQ(written(-0.0), "-0.0");
  EXPECT_EQ(written(0.5), "0.5");
}

TEST(Real, TiesAreRoundedToEven) {
  EXPECT_EQ(nearest_double({90071992547409930, 1}), 9007199254740992.0);
  EXPECT_EQ(nearest_double({90071992547409931, 1}), 9007199254740994.0);
  EXPECT_EQ(nearest_double({90071992547409950, 1}), 9007199254740996.0);
}

TEST(Real, OtherSizesAreLeftToTheStandardLibrary) {
  EXPECT_EQ(nearest_double({1, 27}), 1e-27);
  EXPECT_FALSE(nearest_double({1, 28}));
  EXPECT_FALSE(shortest_decimal(1e-12));
  EXPECT_FALSE(shortest_decimal(1e16));
}

}  // namespace
}  // namespace peercore::wire::json
