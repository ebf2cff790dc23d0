#include "peercore/queue/payload.hpp"

#include "gtest/gtest.h"

namespace peercore::queue {
namespace {

TEST(Payload, NonFiniteNumbersAreFoundOutsideStrings) {
  for (const char* text : {"NaN", "[1, Infinity]", R"({"a": -Infinity})", R"({"NaN\\": NaN})", R"(["\"", NaN])"}) {
    EXPECT_TRUE(has_non_finite(text)) << text;
  }
  for (const char* text : {"", "1E999", R"("NaN")", R"({"Infinity": "a \" NaN", "b": [null, true, 1e5]})"}) {
    EXPECT_FALSE(has_non_finite(text)) << text;
  }
}

}  // namespace
}  // namespace peercore::queue
