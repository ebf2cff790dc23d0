#include "peercore/wire/json/escape.hpp"

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "gtest/gtest.h"

namespace peercore::wire::json {
namespace {

template <class Char = std::uint32_t>
std::string escaped(std::u32string_view text, Encoding encoding) {
  const std::vector<Char> characters(text.begin(), text.end());
  std::vector<char> room(escape_room(text.size()));
  return {room.data(), escape_text(std::span(characters), encoding, room.data())};
}

TEST(Escape, WhatJsonRequires) {
  for (const Encoding encoding : {Encoding::ascii, Encoding::utf8}) {
    EXPECT_EQ(escaped(U"", encoding), "");
    EXPECT_EQ(escaped(U"a\"b\\c/\b\f\n\r\t\x01\x1f", encoding), R"(a\"b\\c/\b\f\n\r\t\u0001\u001f)");
  }
}

TEST(Escape, BeyondAscii) {
  constexpr std::u32string_view kText = U"\x7f\u00e9\u044f\u6771\U0001f600";
  EXPECT_EQ(escaped(kText, Encoding::ascii), R"(\u007f\u00e9\u044f\u6771\ud83d\ude00)");
  EXPECT_EQ(escaped(kText, Encoding::utf8), "\x7f\xC3\xA9\xD1\x8F\xE6\x9D\xB1\xF0\x9F\x98\x80");
}

TEST(Escape, SurrogatesStayEscapedInUtf8) {
  EXPECT_EQ(escaped(std::u32string{0xD7FF, 0xD800, 0xDFFF, 0xE000}, Encoding::utf8),
            "\xED\x9F\xBF\\ud800\\udfff\xEE\x80\x80");
}

}  // namespace
}  // namespace peercore::wire::json
