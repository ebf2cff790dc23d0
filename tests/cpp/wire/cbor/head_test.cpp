#include "peercore/wire/cbor/head.hpp"

#include "gtest/gtest.h"
#include "peercore/base/hex.hpp"
#include "wire/cbor/hex.hpp"

namespace peercore::wire::cbor {
namespace {

std::string written(Major major, std::uint64_t number) {
  char bytes[kMaxHeadBytes];
  return to_hex({bytes, put_head(bytes, major, number)});
}

TEST(CborHead, FewestBytes) {
  EXPECT_EQ(written(Major::positive, 0), "00");
  EXPECT_EQ(written(Major::positive, 23), "17");
  EXPECT_EQ(written(Major::negative, 24), "3818");
  EXPECT_EQ(written(Major::bytes, 0xFF), "58ff");
  EXPECT_EQ(written(Major::text, 0x100), "790100");
  EXPECT_EQ(written(Major::array, 0xFFFF), "99ffff");
  EXPECT_EQ(written(Major::map, 0x1'0000), "ba00010000");
  EXPECT_EQ(written(Major::tag, 0xFFFF'FFFF), "daffffffff");
  EXPECT_EQ(written(Major::positive, 0x1'0000'0000), "1b0000000100000000");
  EXPECT_EQ(written(Major::positive, ~std::uint64_t{0}), "1bffffffffffffffff");
}

TEST(CborHead, NumbersThereAndBack) {
  char bytes[8];
  put_number<4>(bytes, 0x0102'0304);
  EXPECT_EQ(to_hex({bytes, 4}), "01020304");
  EXPECT_EQ(get_number<4>(bytes), 0x0102'0304U);
  EXPECT_EQ(get_number<2>(bytes), 0x0102U);
  EXPECT_EQ(get_number<1>(bytes), 1U);
}

}  // namespace
}  // namespace peercore::wire::cbor
