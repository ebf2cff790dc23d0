#pragma once

#include <openssl/evp.h>

namespace peercore::crypto {

/// Looked up once: a look-up costs more than the digest of a short text. Kept for good, because OpenSSL may have
/// cleaned up before static destructors run. Thread-safe.
[[nodiscard]] inline const EVP_MD* sha256_algorithm() noexcept {
  static const EVP_MD* const found = [] {
    const EVP_MD* fetched = EVP_MD_fetch(nullptr, "SHA256", nullptr);
    return fetched != nullptr ? fetched : EVP_sha256();
  }();
  return found;
}

}  // namespace peercore::crypto
