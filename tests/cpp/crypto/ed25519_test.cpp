#include "peercore/crypto/ed25519.hpp"

#include <gtest/gtest.h>

#include <string>
#include <vector>

#include "peercore/base/hex.hpp"
#include "peercore/crypto/base64.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/sha256.hpp"

namespace peercore::crypto {
namespace {

std::string from_hex(std::string_view hex) {
  std::string bytes;
  for (std::size_t i = 0; i + 1 < hex.size(); i += 2) {
    bytes.push_back(static_cast<char>(std::stoi(std::string(hex.substr(i, 2)), nullptr, 16)));
  }
  return bytes;
}

Seed seed_of(std::string_view bytes) {
  Seed seed;
  std::copy(bytes.begin(), bytes.end(), seed.bytes.begin());
  return seed;
}

KeyPair pair_of(char first) { return KeyPair(seed_of(std::string(32, first))); }

Claim claim(const KeyPair& pair, std::string_view message, const Signature& signature) {
  return {view_of(pair.public_key()), message, view_of(signature)};
}

struct SignatureVector {
  const char* seed;
  const char* public_key;
  const char* message;
  const char* signature;
};

// RFC 8032, section 7.1, tests 1 to 3.
constexpr SignatureVector kVectors[] = {
    {"9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60",
     "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a", "",
     "e5564300c360ac729086e2cc806e828a84877f1eb8e5d974d873e06522490155"
     "5fb8821590a33bacc61e39701cf9b46bd25bf5f0595bbe24655141438e7a100b"},
    {"4ccd089b28ff96da9db6c346ec114e0f5b8a319f35aba624da8cf6ed4fb8a6fb",
     "3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c", "72",
     "92a009a9f0d4cab8720e820b5f642540a2b27b5416503f8fb3762223ebdb69da"
     "085ac1e43e15996e458f3613d0f11d8c387b2eaeb4302aeeb00d291612bb0c00"},
    {"c5aa8df43f9f837bedb7442f31dcb7b166d38535076f094b85ce3a2e0b4458f7",
     "fc51cd8e6218a1a38da47ed00230f0580816ed13ba3303ac5deb911548908025", "af82",
     "6291d657deec24024827e69c3abe01a30ce548a284743a445e3680d7db5ac3ac"
     "18ff9b538d16f290ae67f760984dc6594a7c15e9716ed28dc027beceea1ec40a"},
};

TEST(Ed25519, gives_the_published_signatures) {
  for (const SignatureVector& vector : kVectors) {
    const KeyPair pair = KeyPair(seed_of(from_hex(vector.seed)));
    EXPECT_EQ(view_of(pair.public_key()), from_hex(vector.public_key));
    const Signature signature = pair.sign(from_hex(vector.message));
    EXPECT_EQ(view_of(signature), from_hex(vector.signature));
    EXPECT_TRUE(verify(claim(pair, from_hex(vector.message), signature)));
    EXPECT_EQ(pair.seed().bytes, seed_of(from_hex(vector.seed)).bytes);
  }
}

TEST(Ed25519, the_v12_vector) {
  std::string seed;
  for (char byte = 0; byte < 32; ++byte) {
    seed.push_back(byte);
  }
  const Digest digest =
      sha256("agent-1|http://localhost:8001|bc299e41f3d732cd|1|2026-01-02T03:04:05.678900+00:00|node-a");
  EXPECT_EQ(to_hex(view_of(digest)), "d4434f25edd09f08acdec4609c23cde149efb4c4dd49bcd71953709e687c8bd4");
  const KeyPair pair = KeyPair(seed_of(seed));
  EXPECT_EQ(base64_encode(view_of(pair.public_key())), "A6EHv/POEL4dcN0Y50vAmWfk1jCbpQ1fHdyGZBJVMbg=");
  EXPECT_EQ(base64_encode(view_of(pair.sign(view_of(digest)))),
            "VpyL81zjEcdHjZbfJpwapi5g2RKOfs/To+GAADIn2hsq7qSb5GCNzyTxZ6xr7p/CLrQ8ndopDa1ZoH21xP8DBA==");
}

TEST(Ed25519, generated_pairs_differ_and_work) {
  const KeyPair one = KeyPair::generate().value();
  const KeyPair other = KeyPair::generate().value();
  EXPECT_NE(one.public_key(), other.public_key());
  const Signature signature = one.sign("message");
  EXPECT_TRUE(verify(claim(one, "message", signature)));
  EXPECT_FALSE(verify(claim(other, "message", signature)));
}

TEST(VerifySignature, every_changed_bit_is_seen) {
  const KeyPair pair = pair_of('k');
  const std::string message = "a message";
  const std::string good(view_of(pair.sign(message)));
  for (std::size_t bit = 0; bit < good.size() * 8; ++bit) {
    std::string bad = good;
    bad[bit / 8] = static_cast<char>(bad[bit / 8] ^ (1 << (bit % 8)));
    EXPECT_FALSE(verify({view_of(pair.public_key()), message, bad}));
  }
  EXPECT_FALSE(verify({view_of(pair.public_key()), "a massage", good}));
  EXPECT_TRUE(verify({view_of(pair.public_key()), message, good}));
}

TEST(VerifySignature, other_sizes_fail) {
  const KeyPair pair = pair_of('k');
  const std::string good(view_of(pair.sign("m")));
  const std::string key(view_of(pair.public_key()));
  EXPECT_FALSE(verify({key, "m", good.substr(0, 63)}));
  EXPECT_FALSE(verify({key, "m", good + "x"}));
  EXPECT_FALSE(verify({key, "m", ""}));
  EXPECT_FALSE(verify({key.substr(0, 31), "m", good}));
  EXPECT_FALSE(verify({key + "x", "m", good}));
  EXPECT_FALSE(verify({{}, {}, {}}));
}

// With the point of order 1 as the key, R = identity and s = 0 fit any message. Points of order 2, 4 and 8 do for some.
TEST(VerifySignature, refuses_keys_that_sign_everything) {
  const std::string identity = from_hex("01" + std::string(62, '0'));
  const std::string order_two = "ec" + std::string(60, 'f') + "7f";
  for (const std::string& hex : {std::string(64, '0'), "01" + std::string(62, '0'), order_two,
                                 std::string("26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05"),
                                 std::string("c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a"),
                                 "ed" + std::string(60, 'f') + "7f", "ee" + std::string(60, 'f') + "7f"}) {
    for (const int sign : {0, 0x80}) {
      std::string key = from_hex(hex);
      key.back() = static_cast<char>(key.back() | sign);
      for (char message = 0; message < 64; ++message) {
        EXPECT_FALSE(verify({key, {&message, 1}, identity + std::string(32, '\0')})) << hex;
      }
    }
  }
}

}  // namespace
}  // namespace peercore::crypto
