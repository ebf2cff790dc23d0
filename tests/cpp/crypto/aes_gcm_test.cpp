#include "peercore/crypto/aes_gcm.hpp"

#include <gtest/gtest.h>
#include <openssl/err.h>

#include <algorithm>
#include <array>
#include <string>

#include "vector_file.hpp"

namespace peercore::crypto {
namespace {

constexpr auto kTag = AesGcm::kTagBytes;

AesGcm with_key(const Secret& key, AesGcm::Use use) {
  AesGcm cipher;
  EXPECT_TRUE(cipher.set_key(key, use));
  return cipher;
}

std::string sealed(AesGcm& cipher, std::uint64_t nonce, std::string_view associated, std::string_view text) {
  std::string out(text.size() + kTag, '?');
  EXPECT_TRUE(cipher.seal(nonce, associated, text, out.data()));
  return out;
}

// "The Galois/Counter Mode of Operation (GCM)", test cases 13 and 14: key, nonce and text are zeros.
TEST(AesGcm, encrypts_as_published) {
  AesGcm cipher = with_key({}, AesGcm::Use::seal);
  EXPECT_EQ(sealed(cipher, 0, "", ""), from_hex("530f8afbc74536b9a963b4f1c4cb738b"));
  EXPECT_EQ(sealed(cipher, 0, "", std::string(16, '\0')),
            from_hex("cea7403d4d606b6e074ec5d3baf39d18d0d1c8a799996bf0265b98b5d48ab919"));
}

TEST(AesGcm, opens_into_two_places) {
  AesGcm sealing = with_key({}, AesGcm::Use::seal);
  AesGcm opening = with_key({}, AesGcm::Use::open);
  const std::string text = sealed(sealing, 1, "", "head and rest");
  std::string head(4, '?'), rest(9, '?');
  EXPECT_TRUE(opening.open(1, "", text, head, rest.data()));
  EXPECT_EQ(head + '|' + rest, "head| and rest");
  EXPECT_FALSE(opening.open(2, "", text, head, rest.data()));
  EXPECT_EQ(head + rest, std::string(13, '\0'));
}

TEST(AesGcm, opens_only_what_was_sealed_so) {
  const Secret key = secret_of(std::string(32, 'k'));
  AesGcm sealing = with_key(key, AesGcm::Use::seal);
  AesGcm opening = with_key(key, AesGcm::Use::open);
  const std::string good = sealed(sealing, 258, "with", "a text");
  std::string out(6, '?');
  for (std::size_t bit = 0; bit < good.size() * 8; ++bit) {
    std::string bad = good;
    bad[bit / 8] = static_cast<char>(bad[bit / 8] ^ (1 << (bit % 8)));
    out.assign(6, '?');
    EXPECT_FALSE(opening.open(258, "with", bad, out.data()));
    EXPECT_EQ(out, std::string(6, '\0')) << "nothing of a text that does not authenticate is left";
  }
  EXPECT_FALSE(opening.open(257, "with", good, out.data()));
  EXPECT_FALSE(opening.open(258, "without", good, out.data()));
  EXPECT_FALSE(opening.open(258, "with", std::string_view(good).substr(0, good.size() - 1), out.data()));
  EXPECT_FALSE(opening.open(258, "with", std::string_view(good).substr(0, kTag - 1), out.data()));
  EXPECT_FALSE(opening.open(258, "with", "", out.data()));
  ASSERT_TRUE(opening.open(258, "with", good, out.data()));
  EXPECT_EQ(out, "a text");
}

TEST(AesGcm, works_in_place) {
  AesGcm sealing = with_key({}, AesGcm::Use::seal);
  AesGcm opening = with_key({}, AesGcm::Use::open);
  const std::string text(1000, 't');
  std::string memory = text + std::string(kTag, '?');
  ASSERT_TRUE(sealing.seal(7, "", std::string_view(memory).substr(0, text.size()), memory.data()));
  EXPECT_EQ(memory, sealed(sealing, 7, "", text));
  ASSERT_TRUE(opening.open(7, "", memory, memory.data()));
  EXPECT_EQ(memory.substr(0, text.size()), text);
}

TEST(AesGcm, a_text_in_pieces_gives_the_same) {
  AesGcm sealing = with_key({}, AesGcm::Use::seal);
  const std::string text(1000, 't');
  const std::string_view whole(text);
  for (const std::size_t first : {0U, 1U, 15U, 16U, 500U, 1000U}) {
    std::string memory = text.substr(0, first) + std::string(text.size() - first + kTag, '?');
    const std::array<std::string_view, 3> pieces{std::string_view(memory).substr(0, first), whole.substr(first, 300),
                                                 whole.substr(std::min(first + 300, whole.size()))};
    ASSERT_TRUE(sealing.seal(7, "with", pieces, memory.data()));
    EXPECT_EQ(memory, sealed(sealing, 7, "with", text)) << first;
  }
}

// Noise, section 4.2: the first 32 bytes of what sealing 32 zeros with the last nonce gives.
TEST(AesGcm, both_uses_find_the_same_next_key) {
  const Secret key = secret_of(std::string(32, 'k'));
  AesGcm sealing = with_key(key, AesGcm::Use::seal);
  AesGcm opening = with_key(key, AesGcm::Use::open);
  const std::string next = sealed(sealing, ~std::uint64_t{0}, "", std::string(32, '\0')).substr(0, 32);
  AesGcm expected = with_key(secret_of(next), AesGcm::Use::seal);
  ASSERT_TRUE(sealing.rekey(AesGcm::Use::seal));
  ASSERT_TRUE(opening.rekey(AesGcm::Use::open));
  const std::string message = sealed(sealing, 3, "", "text");
  EXPECT_EQ(message, sealed(expected, 3, "", "text"));
  std::string out(4, '?');
  EXPECT_TRUE(opening.open(3, "", message, out.data()));
}

TEST(AesGcm, leaves_no_openssl_error_behind) {
  ERR_clear_error();
  AesGcm without_key;
  std::string out(20, '?');
  const Result<void> result = without_key.seal(0, "", "text", out.data());
  ASSERT_FALSE(result);
  EXPECT_EQ(result.error().code, Errc::crypto_failed);
  AesGcm opening = with_key({}, AesGcm::Use::open);
  EXPECT_FALSE(opening.open(0, "", std::string(20, 'x'), out.data()));
  EXPECT_EQ(ERR_peek_error(), 0U);
}

}  // namespace
}  // namespace peercore::crypto
