#pragma once

#include <array>
#include <cstddef>

#include "peercore/crypto/aes_ctr.hpp"
#include "peercore/crypto/hmac.hpp"
#include "peercore/crypto/secret.hpp"

namespace peercore::crypto {

/// LIONESS (Anderson and Biham, "Two Practical and Provably Secure Block Ciphers", 1996) over AES-256-CTR and
/// HMAC-SHA-256: a wide-block cipher, so changing one ciphertext bit changes all of the plaintext.
///
/// Not thread-safe. Works in place on more than 32 bytes, without a tag. 2 KB take about 4 us.
class Lioness {
 public:
  static constexpr std::size_t kLeftBytes = sizeof(Secret);
  using Keys = std::array<Secret, 4>;

  void encrypt(const Keys& keys, char* text, std::size_t size);
  void decrypt(const Keys& keys, char* text, std::size_t size);

 private:
  void mix_right(const Secret& key, char* text, std::size_t size);
  void mix_left(const Secret& key, char* text, std::size_t size);

  AesCtr stream_;
  Hmac hash_;
};

}  // namespace peercore::crypto
