#pragma once

#include <openssl/types.h>

#include <cstdint>
#include <memory>
#include <string_view>

#include "peercore/crypto/secret.hpp"

namespace peercore::crypto {

/// HMAC-SHA-256 (RFC 2104) with 32-byte keys. Not thread-safe: it reuses one OpenSSL context, which is costly to
/// create.
class Hmac {
 public:
  Hmac();

  /// The MAC of `first` followed by `last`.
  [[nodiscard]] Secret digest(const Secret& key, std::string_view first, std::string_view last = {});

 private:
  struct Free {
    void operator()(EVP_MD_CTX* context) const noexcept;
  };

  void hash(const Secret& key, std::uint8_t pad, std::string_view first, std::string_view last, Secret& out);

  std::unique_ptr<EVP_MD_CTX, Free> context_;
};

}  // namespace peercore::crypto
