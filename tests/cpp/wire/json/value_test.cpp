#include "peercore/wire/json/value.hpp"

#include <string>
#include <string_view>

#include "gtest/gtest.h"

namespace peercore::wire::json {
namespace {

using namespace std::string_literals;

std::string repeated(std::string_view text, std::size_t times) {
  std::string all;
  for (; times > 0; --times) {
    all += text;
  }
  return all;
}

// ---- what Python's json.loads accepts

TEST(IsJson, AcceptsEveryKindOfValue) {
  for (const std::string_view text : {"null",
                                      "true",
                                      "false",
                                      "0",
                                      "-0",
                                      "7",
                                      "-12",
                                      "1234567890123456789012345678901234567890",
                                      "0.5",
                                      "-0.0",
                                      "1e5",
                                      "1E+5",
                                      "1e-5",
                                      "1.25e0007",
                                      "1e99999",
                                      R"("")",
                                      R"("text")",
                                      "[]",
                                      "{}",
                                      "[[]]",
                                      "[{}]",
                                      R"({"a":{}})",
                                      R"({"":1})",
                                      R"({"a":1,"a":2})",
                                      R"([1,"two",null,true,{"three":[3.0]}])"}) {
    EXPECT_TRUE(is_json(text)) << text;
  }
}

TEST(IsJson, P29_AcceptsTheTokensThatPythonAddsToJson) {
  for (const std::string_view text : {"NaN", "Infinity", "-Infinity", R"({"x": NaN, "y": [-Infinity, Infinity]})"}) {
    EXPECT_TRUE(is_json(text)) << text;
  }
  for (const std::string_view text :
       {"-NaN", "+Infinity", "nan", "NAN", "inf", "Infinit", "Infinity1", "NaNN", "- Infinity"}) {
    EXPECT_FALSE(is_json(text)) << text;
  }
}

TEST(IsJson, AcceptsWhiteSpaceAroundTokens) {
  EXPECT_TRUE(is_json(" \t\n\r{ \"a\" :\t[ 1 ,\n2 ] ,\r\"b\" : { } , \"c\":[ ] } \t\n\r"));
  for (const std::string& space : {"\v"s, "\f"s, "\0"s, "\xC2\xA0"s, "\xE2\x80\xA8"s, "\xEF\xBB\xBF"s}) {
    EXPECT_FALSE(is_json(space + "1"));
    EXPECT_FALSE(is_json("1" + space));
    EXPECT_FALSE(is_json("[1," + space + "2]"));
  }
}

// ---- numbers

TEST(IsJson, NumbersAreStrict) {
  for (const std::string_view text : {"01", "-01", "00", "+1", "-", "--1", ".5", "-.5", "1.", "1.e5", "1e", "1e+",
                                      "1e+-5", "1 2", "0x10", "1_000", "1.2.3", "1,", "\xD9\xA1"}) {
    EXPECT_FALSE(is_json(text)) << text;
  }
}

// int() refuses more, so json.loads raises ValueError.
TEST(IsJson, IntegersMayHaveAsManyDigitsAsPythonReads) {
  EXPECT_TRUE(is_json(repeated("1", 4300)));
  EXPECT_TRUE(is_json("-" + repeated("1", 4300)));
  EXPECT_FALSE(is_json(repeated("1", 4301)));
  EXPECT_FALSE(is_json("[-" + repeated("1", 4301) + "]"));
  EXPECT_TRUE(is_json(repeated("1", 4301) + ".5"));
  EXPECT_TRUE(is_json(repeated("1", 4301) + "e5"));
}

// ---- strings

TEST(IsJson, EscapesAreThoseOfTheStandard) {
  EXPECT_TRUE(is_json(R"("\" \\ \/ \b \f \n \r \t \u00e9 \uABCD \uabcd \u0000")"));
  for (const std::string_view text :
       {R"("\a")", R"("\x41")", R"("\'")", R"("\U00e9")", R"("\0")", R"("\u")", R"("\u12")", R"("\u123")",
        R"("\u12g4")", R"("\u 123")", R"("\u+123")", R"("\u12)", R"("\)"}) {
    EXPECT_FALSE(is_json(text)) << text;
  }
  EXPECT_FALSE(is_json("\"\\\n\""));
}

TEST(IsJson, LoneSurrogatesMayBeEscaped) {
  for (const std::string_view text :
       {R"("\ud800")", R"("\udc00")", R"("\ud83d\ude00")", R"("\ud800\u0041")", R"("\ud800x")", R"("\udc00\ud800")"}) {
    EXPECT_TRUE(is_json(text)) << text;
  }
  EXPECT_FALSE(is_json(R"("\ud800\u00")"));
  EXPECT_FALSE(is_json(R"("\ud800\u00zz")"));
}

TEST(IsJson, ControlCharactersInStringsAreRefused) {
  for (int code = 0; code < 0x20; ++code) {
    EXPECT_FALSE(is_json("\"a" + std::string(1, static_cast<char>(code)) + "b\"")) << code;
  }
  EXPECT_TRUE(is_json("\"\x7F\""));
}

TEST(IsJson, Utf8IsStrict) {
  for (const std::string& text :
       {"\xC2\x80"s, "\xDF\xBF"s, "\xE0\xA0\x80"s, "\xED\x9F\xBF"s, "\xEE\x80\x80"s, "\xEF\xBF\xBF"s, "\xEF\xBB\xBF"s,
        "\xF0\x90\x80\x80"s, "\xF4\x8F\xBF\xBF"s, "gr\xC3\xBC\xC3\x9F"s}) {
    EXPECT_TRUE(is_json("\"" + text + "\"")) << ::testing::PrintToString(text);
  }
  for (const std::string& text :
       {"\x80"s, "\xBF"s, "\xC0\x80"s, "\xC1\xBF"s, "\xC2"s, "\xC2\x41"s, "\xE0\x9F\xBF"s, "\xE2\x82"s, "\xE2\x82\x41"s,
        "\xED\xA0\x80"s, "\xED\xBF\xBF"s, "\xF0\x8F\xBF\xBF"s, "\xF0\x9F\x98"s, "\xF0\x9F\x98\x41"s,
        "\xF4\x90\x80\x80"s, "\xF5\x80\x80\x80"s, "\xFF"s}) {
    EXPECT_FALSE(is_json("\"" + text + "\"")) << ::testing::PrintToString(text);
    EXPECT_FALSE(is_json("\"" + text)) << ::testing::PrintToString(text);
  }
}

// ---- structure

TEST(IsJson, RefusesWhatIsNotOneValue) {
  for (const std::string_view text : {"",
                                      " ",
                                      "[",
                                      "]",
                                      "{",
                                      "}",
                                      "[1",
                                      "[1,",
                                      "[1,]",
                                      "[,1]",
                                      "[1 2]",
                                      "[1}",
                                      "{]",
                                      R"({"a"})",
                                      R"({"a":})",
                                      R"({"a":1,})",
                                      R"({,"a":1})",
                                      R"({"a" 1})",
                                      R"({"a":1 "b":2})",
                                      R"({a:1})",
                                      R"({1:1})",
                                      R"({null:1})",
                                      R"({"a":1]})",
                                      "[]]",
                                      "[][]",
                                      "{}{}",
                                      "nul",
                                      "nulll",
                                      "True",
                                      "None",
                                      "undefined",
                                      "'a'",
                                      R"("a)",
                                      R"(a")",
                                      R"("a""b")",
                                      "//x\n1",
                                      "1//x",
                                      "/**/1",
                                      "[:]",
                                      R"(["a":1])",
                                      R"({"a",1})",
                                      "hello",
                                      R"({"key": "value)"}) {
    EXPECT_FALSE(is_json(text)) << text;
  }
}

TEST(IsJson, DepthIsBounded) {
  EXPECT_TRUE(is_json(repeated("[", kMaxJsonDepth) + repeated("]", kMaxJsonDepth)));
  EXPECT_FALSE(is_json(repeated("[", kMaxJsonDepth + 1) + repeated("]", kMaxJsonDepth + 1)));
  EXPECT_TRUE(is_json(repeated(R"({"a":)", kMaxJsonDepth) + "1" + repeated("}", kMaxJsonDepth)));
  EXPECT_FALSE(is_json(repeated(R"({"a":)", kMaxJsonDepth + 1) + "1" + repeated("}", kMaxJsonDepth + 1)));
  EXPECT_TRUE(is_json("[" + repeated("[],", 10'000) + "{}]"));
  EXPECT_FALSE(is_json(repeated("[", 1'000'000)));
}

TEST(IsJson, EveryPrefixOfATextIsRefused) {
  const std::string text = R"({"id": "x\u00e9", "list": [1, -2.5e3, {"deep": [null, true, NaN]}], "empty": [{}, []]})";
  ASSERT_TRUE(is_json(text));
  for (std::size_t length = 0; length < text.size(); ++length) {
    EXPECT_FALSE(is_json(std::string_view(text).substr(0, length))) << length;
  }
}

// ---- equal texts

TEST(EqualJsonText, IgnoresWhiteSpaceBetweenTokensOnly) {
  EXPECT_TRUE(equal_json_text(R"({"a": [1, 2]})", R"({"a":[1,2]})"));
  EXPECT_TRUE(equal_json_text("\n{ \"a\" :\t[ 1 , 2 ] }\r", R"({"a":[1,2]})"));
  EXPECT_TRUE(equal_json_text(R"({"a": "b \" c"})", R"({"a":"b \" c"})"));
  EXPECT_TRUE(equal_json_text(R"(["\\", 1])", R"(["\\",1])"));
  EXPECT_FALSE(equal_json_text(R"({"a": "b c"})", R"({"a": "bc"})"));
  EXPECT_FALSE(equal_json_text(R"({"a": "b \" c"})", R"({"a": "b \"c"})"));
  EXPECT_FALSE(equal_json_text(R"(["\\ ", 1])", R"(["\\", 1])"));
  EXPECT_FALSE(equal_json_text("[1]", "[1.0]"));
  EXPECT_FALSE(equal_json_text("[1]", "[1,2]"));
  EXPECT_FALSE(equal_json_text("[1,2]", "[1]"));
  EXPECT_FALSE(equal_json_text(R"({"a":1,"b":2})", R"({"b":2,"a":1})"));
}

TEST(EqualJsonText, ComparesStringsByTheirCharacters) {
  EXPECT_TRUE(equal_json_text(R"({"\u00e9": "\/\n"})", "{\"\xC3\xA9\":\"/\\u000A\"}"));
  EXPECT_TRUE(equal_json_text(R"("\ud83d\ude00")", "\"\xF0\x9F\x98\x80\""));
  EXPECT_TRUE(equal_json_text(R"("\ud83d\u0000")", R"("\uD83D\u0000")"));
  EXPECT_FALSE(equal_json_text(R"("\u00e8")", "\"\xC3\xA9\""));
  EXPECT_FALSE(equal_json_text(R"(["a\u0022,\u0022b"])", R"(["a","b"])"));
  EXPECT_FALSE(equal_json_text(R"("")", R"("\u0000")"));
  EXPECT_FALSE(equal_json_text(R"("1")", "1"));
  EXPECT_FALSE(equal_json_text("1", "12"));
}

TEST(EqualJsonText, WhatIsNotJsonEqualsOnlyItself) {
  EXPECT_TRUE(equal_json_text("1 2", "1 2"));
  EXPECT_FALSE(equal_json_text("1 2", "12"));
  EXPECT_FALSE(equal_json_text("12", "1 2"));
  EXPECT_FALSE(equal_json_text("", " "));
}

}  // namespace
}  // namespace peercore::wire::json
