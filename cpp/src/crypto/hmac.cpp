#include "peercore/crypto/hmac.hpp"

#include <openssl/evp.h>

#include <algorithm>
#include <array>
#include <new>

#include "crypto/sha256_algorithm.hpp"
#include "peercore/crypto/bytes.hpp"

namespace peercore::crypto {

void Hmac::Free::operator()(EVP_MD_CTX* context) const noexcept { EVP_MD_CTX_free(context); }

Hmac::Hmac() : context_(EVP_MD_CTX_new()) {
  if (context_ == nullptr || EVP_DigestInit_ex(context_.get(), sha256_algorithm(), nullptr) != 1) {
    throw std::bad_alloc();
  }
}

Secret Hmac::digest(const Secret& key, std::string_view first, std::string_view last) {
  Secret result;
  hash(key, 0x36, first, last, result);
  hash(key, 0x5c, view_of(result.bytes), {}, result);
  return result;
}

// Hashes the zero-padded key XOR `pad`, followed by the text.
void Hmac::hash(const Secret& key, std::uint8_t pad, std::string_view first, std::string_view last, Secret& out) {
  std::array<std::uint8_t, 64> block{};
  std::copy(key.bytes.begin(), key.bytes.end(), block.begin());
  for (std::uint8_t& byte : block) {
    byte ^= pad;
  }
  EVP_MD_CTX* const context = context_.get();
  const bool hashed = EVP_DigestInit_ex(context, nullptr, nullptr) == 1 &&
                      EVP_DigestUpdate(context, block.data(), block.size()) == 1 &&
                      EVP_DigestUpdate(context, first.data(), first.size()) == 1 &&
                      EVP_DigestUpdate(context, last.data(), last.size()) == 1 &&
                      EVP_DigestFinal_ex(context, out.bytes.data(), nullptr) == 1;
  wipe(block.data(), block.size());
  if (!hashed) {
    throw std::bad_alloc();  // the only possible failure
  }
}

}  // namespace peercore::crypto
