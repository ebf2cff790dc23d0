#pragma once

#include <openssl/types.h>

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <string_view>

#include "peercore/base/result.hpp"
#include "peercore/crypto/secret.hpp"

namespace peercore::crypto {

/// AES-256-GCM as Noise uses it (revision 34, section 12.4): a nonce is 4 zero bytes and a 64-bit big-endian counter.
///
/// Not thread-safe; about 1 KB. A key serves one direction. The caller must never reuse a nonce.
class AesGcm {
 public:
  static constexpr std::size_t kTagBytes = 16;
  enum class Use : std::uint8_t { seal, open };

  AesGcm();

  /// Call first. Errc::crypto_failed when OpenSSL's configuration does not allow the cipher.
  [[nodiscard]] Result<void> set_key(const Secret& key, Use use);

  /// Writes `plaintext.size() + kTagBytes` bytes to `out`, which may alias the plaintext.
  [[nodiscard]] Result<void> seal(std::uint64_t nonce, std::string_view associated, std::string_view plaintext,
                                  char* out) {
    return seal(nonce, associated, std::span(&plaintext, 1), out);
  }
  /// Gathering form. Each piece may alias its part of the output.
  [[nodiscard]] Result<void> seal(std::uint64_t nonce, std::string_view associated,
                                  std::span<const std::string_view> plaintext, char* out);
  /// Writes `sealed.size() - kTagBytes` bytes to `out`, which may alias `sealed`. Returns false and zeroes `out` when
  /// authentication fails.
  [[nodiscard]] bool open(std::uint64_t nonce, std::string_view associated, std::string_view sealed, char* out) {
    return open(nonce, associated, sealed, {}, out);
  }
  /// Scattering form: fills `head` first, then `out`.
  [[nodiscard]] bool open(std::uint64_t nonce, std::string_view associated, std::string_view sealed,
                          std::span<char> head, char* out);

  /// Noise's one-way REKEY (section 4.2).
  [[nodiscard]] Result<void> rekey(Use use);

 private:
  struct Free {
    void operator()(EVP_CIPHER_CTX* context) const noexcept;
  };

  std::unique_ptr<EVP_CIPHER_CTX, Free> context_;
};

}  // namespace peercore::crypto
