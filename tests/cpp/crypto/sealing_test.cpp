#include "peercore/crypto/sealing.hpp"

#include <gtest/gtest.h>

#include <array>
#include <string>

#include "peercore/crypto/bytes.hpp"

namespace peercore::crypto {
namespace {

// The formats are checked against PyNaCl by the Python tests. These are for the sanitizers: buffers of every size.

TEST(Sealing, opens_only_the_whole_box) {
  const KeyPair recipient{Seed{}};
  std::array<std::uint8_t, 5 + kSealOverhead> box{};
  std::array<std::uint8_t, 5> text{};
  ASSERT_TRUE(seal(view_of(recipient.public_key()), "hello", box));
  ASSERT_TRUE(unseal(recipient, view_of(box), text));
  EXPECT_EQ(view_of(text), "hello");
  for (std::size_t size = 0; size < box.size(); ++size) {
    const std::size_t room = size < kSealOverhead ? 0 : size - kSealOverhead;
    EXPECT_FALSE(unseal(recipient, view_of(box).substr(0, size), std::span(text).first(room)));
  }
}

TEST(Aead, decrypts_only_the_whole_message) {
  const std::string key(32, 'k');
  std::array<std::uint8_t, 5 + kAeadOverhead> message{};
  std::array<std::uint8_t, 5> text{};
  ASSERT_TRUE(encrypt({key, "header"}, "hello", message));
  ASSERT_TRUE(decrypt({key, "header"}, view_of(message), text));
  EXPECT_EQ(view_of(text), "hello");
  for (std::size_t size = 0; size < message.size(); ++size) {
    const std::size_t room = size < kAeadOverhead ? 0 : size - kAeadOverhead;
    EXPECT_FALSE(decrypt({key, "header"}, view_of(message).substr(0, size), std::span(text).first(room)));
  }
}

}  // namespace
}  // namespace peercore::crypto
