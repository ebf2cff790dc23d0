#include "peercore/crypto/x25519.hpp"

#include <gtest/gtest.h>
#include <openssl/err.h>

#include <algorithm>

#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/sha256.hpp"
#include "vector_file.hpp"

namespace peercore::crypto {
namespace {

DhPublicKey key_of(std::string_view hex) {
  const std::string bytes = from_hex(hex);
  DhPublicKey key{};
  std::copy_n(bytes.begin(), key.size(), key.begin());
  return key;
}

// RFC 7748, section 6.1.
constexpr std::string_view kAlice = "77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a";
constexpr std::string_view kAlicePublic = "8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a";
constexpr std::string_view kBob = "5dab087e624a8a4b79e17f8b83800ee66f3bb1292618b6fd1c2f8b27ff88e0eb";
constexpr std::string_view kBobPublic = "de9edb7d7b7dc1b4d35b61c2ece435373f8343c85b78674dadfc7e146f882b4f";
constexpr std::string_view kShared = "4a5d9d5ba4ce2de1728e3bf480350f25e07e21c947d19e3376f09b3c1e161742";

TEST(DhKeyPair, agrees_as_published) {
  const DhKeyPair alice = dh_pair(from_hex(kAlice));
  const DhKeyPair bob = dh_pair(from_hex(kBob));
  EXPECT_EQ(alice.public_key(), key_of(kAlicePublic));
  EXPECT_EQ(bob.public_key(), key_of(kBobPublic));
  EXPECT_EQ(view_of(alice.agree(bob.public_key()).value().bytes), from_hex(kShared));
  EXPECT_EQ(view_of(bob.agree(alice.public_key()).value().bytes), from_hex(kShared));
}

TEST(DhKeyPair, generated_pairs_differ_and_agree) {
  const DhKeyPair one = DhKeyPair::generate().value();
  const DhKeyPair other = DhKeyPair::generate().value();
  EXPECT_NE(one.public_key(), other.public_key());
  EXPECT_EQ(one.agree(other.public_key()).value().bytes, other.agree(one.public_key()).value().bytes);
}

TEST(DhKeyPair, several_at_once_are_those_made_one_by_one) {
  std::vector<Secret> secrets;
  for (const std::string& bytes :
       {from_hex(kAlice), std::string(32, '\0'), std::string(32, '\xff'), from_hex(kAlice)}) {
    secrets.push_back(secret_of(bytes));
  }
  for (int number = 0; number < 2000; ++number) {  // enough for keys that begin or end with a zero byte
    secrets.push_back(secret_of(view_of(sha256(std::to_string(number)))));
  }
  const DhPublicKey other = key_of(kBobPublic);
  std::span<const Secret> left = secrets;
  for (std::size_t turn = 0; !left.empty(); ++turn) {
    const auto some = left.first(std::min((turn + 4) % 7, left.size()));  // four, and then none to six
    const std::vector<DhKeyPair> pairs = DhKeyPair::of_each(some).value();
    ASSERT_EQ(pairs.size(), some.size());
    for (std::size_t i = 0; i < some.size(); ++i) {
      const DhKeyPair alone(some[i]);
      ASSERT_EQ(pairs[i].public_key(), alone.public_key()) << turn;
      ASSERT_EQ(pairs[i].agree(other).value().bytes, alone.agree(other).value().bytes) << turn;
    }
    left = left.subspan(some.size());
  }
}

// The points whose order divides 8, on the curve and its twist, and their other encodings. With them the shared secret
// would be zero, so that anybody knows it.
TEST(DhKeyPair, refuses_points_of_low_order) {
  const DhKeyPair pair = dh_pair(from_hex(kAlice));
  ERR_clear_error();
  for (const std::string& hex :
       {std::string(64, '0'), "01" + std::string(62, '0'),
        std::string("e0eb7a7c3b41b8ae1656e3faf19fc46ada098deb9c32b1fd866205165f49b800"),
        std::string("5f9c95bca3508c24b1d0b1559c83ef5b04445cc4581c8e86d8224eddd09f1157"),
        "ec" + std::string(60, 'f') + "7f", "ed" + std::string(60, 'f') + "7f", "ee" + std::string(60, 'f') + "7f"}) {
    DhPublicKey key = key_of(hex);
    for (const std::uint8_t top :
         {std::uint8_t{0}, std::uint8_t{0x80}}) {  // the top bit has no meaning (RFC 7748, section 5)
      key[31] ^= top;
      const Result<Secret> shared = pair.agree(key);
      ASSERT_FALSE(shared) << hex;
      EXPECT_EQ(shared.error().code, Errc::link_handshake) << hex;
    }
  }
  EXPECT_EQ(ERR_peek_error(), 0U) << "Python's ssl module would find it";
}

}  // namespace
}  // namespace peercore::crypto
