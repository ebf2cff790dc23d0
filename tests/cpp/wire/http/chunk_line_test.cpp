#include "peercore/wire/http/chunk_line.hpp"

#include "gtest/gtest.h"

namespace peercore::wire::http {
namespace {

TEST(ChunkLine, SizesAreHexadecimal) {
  EXPECT_EQ(parse_chunk_line("0")->size, 0U);
  EXPECT_EQ(parse_chunk_line("1aF")->size, 0x1AFU);
  EXPECT_EQ(parse_chunk_line("00000000000000000000a")->size, 10U);
  EXPECT_EQ(parse_chunk_line("ffffffffffffffff")->size, UINT64_MAX);
}

TEST(ChunkLine, ExtensionsAreSkippedAndCounted) {
  for (const std::string_view line :
       {"5;a", "5;a=b", "5;a=\"b c;=\";d", R"(5;a="\"";b)", "5;a=\"\"", "5;a;b;c=1", "5 ", "5\t;a", "5;a="}) {
    ASSERT_TRUE(parse_chunk_line(line)) << line;
    EXPECT_EQ(parse_chunk_line(line)->size, 5U) << line;
    EXPECT_EQ(parse_chunk_line(line)->extension_bytes, line.size() - 1) << line;
  }
}

TEST(ChunkLine, AnythingElseIsRefused) {
  for (const std::string_view line : {"", " ", "g", "-1", "+1", "0x5", " 5", "5 5", "5;a\x01", "5;a=\"\r\"", "5\r",
                                      "10000000000000000", "5,5", "5\tx"}) {
    EXPECT_FALSE(parse_chunk_line(line)) << line;
  }
}

}  // namespace
}  // namespace peercore::wire::http
