#include "peercore/wire/json/text.hpp"

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "gtest/gtest.h"

namespace peercore::wire::json {
namespace {

using namespace std::string_literals;

// The characters of a string's inside, given with its closing quote; none when it is malformed.
std::optional<std::u32string> read(std::string_view text) {
  const char* const end = text.data() + text.size();
  std::u32string characters;
  TextBuffer buffer;
  TextPart part{.end = text.data()};
  while (part.end != nullptr && !part.is_last) {
    part = decode_text(part.end, end, buffer);
    characters.append(buffer.data(), buffer.data() + part.characters);
  }
  EXPECT_EQ(text_end(text.data(), end), part.end);
  return part.end != nullptr ? std::optional(characters) : std::nullopt;
}

TEST(Text, PlainAndEscaped) {
  EXPECT_EQ(read("\""), U"");
  EXPECT_EQ(read("plain\" and more"), U"plain");
  EXPECT_EQ(read(R"(a\"b\\c\/d\b\f\n\r\t")"), U"a\"b\\c/d\b\f\n\r\t");
  EXPECT_EQ(read(R"(\u0041\u00e9\u00E9\u20aC\u0000")"), U"A\u00e9\u00e9\u20ac\0"s);
  EXPECT_EQ(read("\x7f\""), U"\x7f");
}

TEST(Text, Surrogates) {
  EXPECT_EQ(read(R"(\ud83d\ude00")"), U"\U0001f600");
  EXPECT_EQ(read(R"(\uD800\uDC00\uDBFF\uDFFF")"), U"\U00010000\U0010ffff");
  EXPECT_EQ(read(R"(\ude00\ud83d")"), (std::u32string{0xDE00, 0xD83D}));
  EXPECT_EQ(read(R"(\ud83d\n")"), (std::u32string{0xD83D, '\n'}));
  EXPECT_EQ(read(R"(\ud83d\ud83d\ude00")"), (std::u32string{0xD83D, 0x1F600}));
  EXPECT_EQ(read(R"(\ud83dxude00")"), (std::u32string{0xD83D, 'x', 'u', 'd', 'e', '0', '0'}));
}

TEST(Text, Utf8) {
  EXPECT_EQ(read("\xC2\x80\xDF\xBF\""), U"\u0080\u07ff");
  EXPECT_EQ(read("\xE0\xA0\x80\xED\x9F\xBF\xEE\x80\x80\xEF\xBF\xBF\""), U"\u0800\ud7ff\ue000\uffff");
  EXPECT_EQ(read("\xF0\x90\x80\x80\xF4\x8F\xBF\xBF\""), U"\U00010000\U0010ffff");
  EXPECT_EQ(read("seventeen and more plain ones, \xC3\xA9, and again plain ones\""),
            U"seventeen and more plain ones, \u00e9, and again plain ones");
}

TEST(Text, MalformedUtf8) {
  for (const std::string_view text : {"\x80\"",
                                      "\xBF\"",
                                      "\xC0\x80\"",
                                      "\xC1\xBF\"",
                                      "\xC2\"",
                                      "\xC2",
                                      "\xC2\xC0\"",
                                      "\xE0\x9F\xBF\"",
                                      "\xED\xA0\x80\"",
                                      "\xED\xBF\xBF\"",
                                      "\xE2\x82\"",
                                      "\xE2\x28\xA1\"",
                                      "\xF0\x8F\xBF\xBF\"",
                                      "\xF4\x90\x80\x80\"",
                                      "\xF5\x80\x80\x80\"",
                                      "\xF0\x9F\x98\"",
                                      "\xF0\x9F\x98",
                                      "\xF0\x28\x8C\xBC\"",
                                      "\xFF\"",
                                      "\xFE\""}) {
    EXPECT_EQ(read(text), std::nullopt) << testing::PrintToString(text);
  }
}

TEST(Text, Malformed) {
  for (const std::string_view text : {"", "open", "\\", "\\\"", R"(\x41")", R"(\u12")", R"(\u12g4")", R"(\u)",
                                      R"(\ud83d\u12")", R"(\ud83d\ude0)", "a\nb\"", "\t\"", "\x1f\""}) {
    EXPECT_EQ(read(text), std::nullopt) << testing::PrintToString(text);
  }
  EXPECT_EQ(read("\0\""s), std::nullopt);
}

// A wide character at every place around a block of sixteen.
TEST(Text, EveryAlignment) {
  for (std::size_t before = 0; before < 40; ++before) {
    std::u32string expected(before, U'x');
    expected += U"\u20acy\u00e9";
    EXPECT_EQ(read(std::string(before, 'x') + "\xE2\x82\xACy\\u00e9\""), expected) << before;
  }
}

TEST(Text, SeveralParts) {
  constexpr std::size_t kLength = 3 * std::tuple_size_v<TextBuffer>;
  const std::string text(kLength, 'x');
  EXPECT_EQ(read(text + "\xC3\xA9\""), std::u32string(kLength, U'x') + U'\u00e9');
  EXPECT_EQ(read(text + "\xC3\""), std::nullopt);
  EXPECT_EQ(read(text), std::nullopt);
}

}  // namespace
}  // namespace peercore::wire::json
