#pragma once

#include <openssl/evp.h>

namespace peercore::crypto {

/// Fetched once, which costs more than a short digest, and never freed: OpenSSL may clean up before static destructors
/// run.
[[nodiscard]] inline const EVP_MD* sha256_algorithm() noexcept {
  static const EVP_MD* const found = [] {
    const EVP_MD* fetched = EVP_MD_fetch(nullptr, "SHA256", nullptr);
    return fetched != nullptr ? fetched : EVP_sha256();
  }();
  return found;
}

}  // namespace peercore::crypto
