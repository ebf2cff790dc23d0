#include "peercore/wire/json/vectors.hpp"

#include <array>
#include <string>
#include <string_view>
#include <vector>

#include "gtest/gtest.h"

namespace peercore::wire::json::vectors {
namespace {

// The results alone would not show a loop that leaves everything to the portable code.
class Vectors : public testing::Test {
 protected:
  void SetUp() override {
    if (!enabled()) {
      GTEST_SKIP() << "this processor has no AVX2";
    }
  }
};

template <class Text>
Text ten_times(const Text& text) {
  Text all;
  for (int i = 0; i < 10; ++i) {
    all += text;
  }
  return all;
}

// What `decode` makes of `run`, at whose end it must stop.
std::u32string decoded(decltype(&decode_utf8) decode, const std::string& run, std::string_view stop) {
  const std::string text = run + std::string(stop) + std::string(64, ' ');
  std::array<std::uint32_t, 256 + kDecodeSlack> room{};
  const Decoding reached = decode({text.data(), room.data()}, text.data() + text.size(), &room[256]);
  EXPECT_EQ(reached.at, text.data() + run.size());
  return {room.data(), reached.out};
}

const std::u32string kText = ten_times<std::u32string>(U"a \u044f\u6771");
const std::string kUtf8 = ten_times<std::string>("a \xD1\x8F\xE6\x9D\xB1");

TEST_F(Vectors, DecodeUtf8UpToAnotherKindOfCharacter) {
  for (const std::string_view stop : {"\"", "\\n", "\n", "\x80", "\xC1\x80", "\xED\xA0\x80", "\xF0\x9F\x98\x80"}) {
    EXPECT_EQ(decoded(decode_utf8, kUtf8, stop), kText);
  }
}

TEST_F(Vectors, DecodeEscapesUpToAnotherKindOfCharacter) {
  for (const std::string_view stop : {"\"", "\\n", "\\\\u0041", "\\u004g", "\\ud83d", "\xD1\x8F"}) {
    EXPECT_EQ(decoded(decode_escapes, ten_times<std::string>(R"(a \u044F\u6771)"), stop), kText);
  }
}

TEST_F(Vectors, EncodeUpToAnEscape) {
  for (const char32_t stop : std::u32string{'"', '\\', '\n', 0xD800, 0x1F600}) {
    const std::u32string text = std::u32string(kText).append(1, stop).append(kText);
    const std::vector<std::uint32_t> characters(text.begin(), text.end());
    std::vector<char> room(escape_room(text.size()));
    const auto reached =
        encode<std::uint32_t>({characters.data(), room.data()}, characters.data() + text.size(), Encoding::utf8);
    EXPECT_EQ(reached.at, &characters[kText.size()]);
    EXPECT_EQ(std::string(room.data(), reached.out), kUtf8);
  }
}

}  // namespace
}  // namespace peercore::wire::json::vectors
