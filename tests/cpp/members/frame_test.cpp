#include "peercore/members/frame.hpp"

#include <gtest/gtest.h>

#include "peercore/base/hex.hpp"

namespace peercore::members {
namespace {

TEST(MembersFrameTest, NewsHasItsDocumentedBytesAndNoPartOfThemParses) {
  const Item news{Kind::news, 0, {1, 2, 3, 4}, {5, 6, 300, 8, Status::suspect, true}, "r"};
  std::string frame;
  append(frame, news);
  EXPECT_EQ(to_hex(frame),
            "092e0000000000000001000000000000000200000000000000030000000000000004"
            "00000000000000058306ac020872");
  const Item read = parse(frame).value_or(std::vector<Item>()).at(0);
  EXPECT_TRUE(read.id == news.id && read.state == news.state && read.bytes == news.bytes);
  for (std::size_t size = 1; size < frame.size(); ++size) {
    EXPECT_FALSE(parse(frame.substr(0, size))) << size;
  }
}

TEST(MembersFrameTest, UnknownKindsAndAppendedFieldsAreSkipped) {
  EXPECT_EQ(parse("\x70\x01x\x01\x02\x07x").value_or(std::vector<Item>()).at(0).number, 7U);
}

TEST(MembersFrameTest, FieldsOutOfRangeAreRefused) {
  const std::string large(kMaxRecordBytes + 1, 'r');
  for (const Item& item : {Item{.kind = Kind::news, .state = {.status = Status::remembered}},
                           Item{.kind = Kind::news, .bytes = large}, Item{.kind = Kind::digests, .bytes = "short"}}) {
    std::string frame;
    append(frame, item);
    EXPECT_FALSE(parse(frame));
  }
}

}  // namespace
}  // namespace peercore::members
