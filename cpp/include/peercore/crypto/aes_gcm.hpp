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

/// AES-256-GCM as Noise uses it (revision 34, section 12.4): a nonce is 4 zero bytes and a 64-bit big-endian number.
///
/// Not thread-safe; holds one OpenSSL context of about 1 KB. A key serves one direction, because OpenSSL prepares it
/// for that. Nobody here sees to it that a nonce is used once: that is `NoiseCipher`'s and `NoiseSymmetric`'s work.
class AesGcm {
 public:
  static constexpr std::size_t kTagBytes = 16;
  enum class Use : std::uint8_t { seal, open };

  AesGcm();

  /// Before anything else. Errc::crypto_failed when OpenSSL's configuration does not allow the cipher.
  [[nodiscard]] Result<void> set_key(const Secret& key, Use use);

  /// Writes `plaintext.size() + kTagBytes` bytes to `out`, which may be the plaintext's own memory.
  [[nodiscard]] Result<void> seal(std::uint64_t nonce, std::string_view associated, std::string_view plaintext,
                                  char* out) {
    return seal(nonce, associated, std::span(&plaintext, 1), out);
  }
  /// The same for a plaintext in pieces. Each of them may lie where its part of the output goes.
  [[nodiscard]] Result<void> seal(std::uint64_t nonce, std::string_view associated,
                                  std::span<const std::string_view> plaintext, char* out);
  /// Writes `sealed.size() - kTagBytes` bytes to `out`, which may be `sealed`'s own memory. False when they do not
  /// authenticate; `out` is zeros then.
  [[nodiscard]] bool open(std::uint64_t nonce, std::string_view associated, std::string_view sealed, char* out) {
    return open(nonce, associated, sealed, {}, out);
  }
  /// The same with the first bytes, as many as there are, in `head`, and only the others at `out`.
  [[nodiscard]] bool open(std::uint64_t nonce, std::string_view associated, std::string_view sealed,
                          std::span<char> head, char* out);

  /// The next key as Noise's REKEY makes it (section 4.2): from this one, and not the other way round.
  [[nodiscard]] Result<void> rekey(Use use);

 private:
  struct Free {
    void operator()(EVP_CIPHER_CTX* context) const noexcept;
  };

  std::unique_ptr<EVP_CIPHER_CTX, Free> context_;
};

}  // namespace peercore::crypto
