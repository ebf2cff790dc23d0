#include "peercore/crypto/sha256.hpp"

#include <openssl/evp.h>

#include <new>

#include "crypto/sha256_algorithm.hpp"

namespace peercore::crypto {

Digest sha256(std::string_view bytes) {
  Digest digest;
  if (EVP_Digest(bytes.data(), bytes.size(), digest.data(), nullptr, sha256_algorithm(), nullptr) != 1) {
    throw std::bad_alloc();  // the only possible failure
  }
  return digest;
}

}  // namespace peercore::crypto
