#pragma once

#include <openssl/types.h>

#include <cstddef>
#include <memory>

#include "peercore/crypto/secret.hpp"

namespace peercore::crypto {

/// AES-256-CTR (NIST SP 800-38A) with the counter starting at zero: use each key for one message only. Not thread-safe.
class AesCtr {
 public:
  AesCtr();

  /// Starts a new message.
  void set_key(const Secret& key);
  /// Encrypts or decrypts the next bytes in place.
  void apply(char* text, std::size_t size);

 private:
  struct Free {
    void operator()(EVP_CIPHER_CTX* context) const noexcept;
  };

  std::unique_ptr<EVP_CIPHER_CTX, Free> context_;
};

}  // namespace peercore::crypto
