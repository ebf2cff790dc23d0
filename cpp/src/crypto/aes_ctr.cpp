#include "peercore/crypto/aes_ctr.hpp"

#include <openssl/evp.h>

#include <array>
#include <cstdint>
#include <new>

namespace peercore::crypto {

void AesCtr::Free::operator()(EVP_CIPHER_CTX* context) const noexcept { EVP_CIPHER_CTX_free(context); }

AesCtr::AesCtr() : context_(EVP_CIPHER_CTX_new()) {
  if (context_ == nullptr || EVP_EncryptInit_ex(context_.get(), EVP_aes_256_ctr(), nullptr, nullptr, nullptr) != 1) {
    throw std::bad_alloc();
  }
}

// These calls fail only when memory runs out.

void AesCtr::set_key(const Secret& key) {
  static constexpr std::array<std::uint8_t, 16> kFirstCount{};
  if (EVP_EncryptInit_ex(context_.get(), nullptr, nullptr, key.bytes.data(), kFirstCount.data()) != 1) {
    throw std::bad_alloc();
  }
}

void AesCtr::apply(char* text, std::size_t size) {
  auto* const bytes = reinterpret_cast<std::uint8_t*>(text);
  int done = 0;
  if (EVP_EncryptUpdate(context_.get(), bytes, &done, bytes, static_cast<int>(size)) != 1) {
    throw std::bad_alloc();
  }
}

}  // namespace peercore::crypto
