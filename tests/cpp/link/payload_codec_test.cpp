#include "peercore/link/payload_codec.hpp"

#include <gtest/gtest.h>

#include <random>
#include <string>

namespace peercore::link {
namespace {

std::string records(std::size_t size) {
  std::string text;
  for (int i = 0; text.size() < size; ++i) {
    text += R"({"agent": "agent-)" + std::to_string(i * 7919 % 1'000'003) + R"(", "status": "online"})";
  }
  return text.substr(0, size);
}

std::string noise(std::size_t size) {
  std::mt19937 random(3);
  std::string bytes(size, '\0');
  for (char& byte : bytes) {
    byte = static_cast<char>(random());
  }
  return bytes;
}

TEST(PayloadCodecTest, PacksWhatGetsSmaller) {
  PayloadCodec codec;
  for (const std::size_t size : {std::size_t{512}, std::size_t{10'000}, PayloadCodec::kMaxUnpacked}) {
    const std::string text = records(size);
    const auto packed = codec.pack(text);
    ASSERT_TRUE(packed) << size;
    EXPECT_LE(packed->size(), size - size / 8);
    std::string_view unpacked;
    ASSERT_EQ(codec.unpack(*packed, size, unpacked), Violation::none);
    EXPECT_EQ(unpacked, text);
  }
}

TEST(PayloadCodecTest, LeavesTheRestAlone) {
  PayloadCodec codec;
  EXPECT_FALSE(codec.pack(noise(20'000))) << "random bytes";
  EXPECT_FALSE(codec.pack(records(PayloadCodec::kMaxUnpacked + 1))) << "too large";
  EXPECT_FALSE(codec.pack("short text")) << "nothing to gain";
  EXPECT_FALSE(codec.pack(std::string(PayloadCodec::kMaxUnpacked, '0'))) << "what the other side would take for a bomb";
}

TEST(PayloadCodecTest, RefusesBombsBeforeDecoding) {
  PayloadCodec codec;
  std::string_view payload;
  EXPECT_EQ(codec.unpack(std::string(100'000, 'x'), PayloadCodec::kMaxUnpacked + 1, payload), Violation::payload_bomb);
  EXPECT_EQ(codec.unpack("x", PayloadCodec::kFreeBytes + 2 * PayloadCodec::kMaxRatio, payload),
            Violation::payload_bomb);
  EXPECT_EQ(codec.unpack("x", ~std::uint64_t{0}, payload), Violation::payload_bomb);
}

TEST(PayloadCodecTest, RefusesWhatDoesNotDecodeToItsSize) {
  PayloadCodec codec;
  const std::string text = records(2000);
  const std::string packed(codec.pack(text).value());
  std::string_view payload;
  EXPECT_EQ(codec.unpack(packed, 1999, payload), Violation::payload_broken);
  EXPECT_EQ(codec.unpack(packed, 2001, payload), Violation::payload_broken);
  EXPECT_EQ(codec.unpack(packed.substr(0, packed.size() - 1), 2000, payload), Violation::payload_broken);
  EXPECT_EQ(codec.unpack(noise(500), 2000, payload), Violation::payload_broken);
  EXPECT_EQ(codec.unpack(packed, 2000, payload), Violation::none) << "the contexts are as good as before";
  EXPECT_EQ(payload, text);
}

}  // namespace
}  // namespace peercore::link
