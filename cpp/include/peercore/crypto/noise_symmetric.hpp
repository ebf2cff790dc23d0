#pragma once

#include <cstdint>
#include <string>
#include <string_view>

#include "peercore/base/result.hpp"
#include "peercore/crypto/aes_gcm.hpp"
#include "peercore/crypto/noise_cipher.hpp"
#include "peercore/crypto/secret.hpp"
#include "peercore/crypto/sha256.hpp"

namespace peercore::crypto {

/// Noise's HKDF with two outputs (section 4.3): RFC 5869 with SHA-256, the chaining key as salt and no info.
struct DerivedKeys {
  Secret first;
  Secret second;
};
[[nodiscard]] DerivedKeys derive_keys(const Secret& chaining_key, std::string_view input);

/// Noise's SymmetricState (section 5.2) for AESGCM and SHA256, with the specification's names. Not thread-safe.
class NoiseSymmetric {
 public:
  explicit NoiseSymmetric(std::string_view protocol_name);

  void mix_hash(std::string_view data);
  void mix_key(std::string_view input);
  void mix_key_and_hash(std::string_view input);

  /// Appends the ciphertext, or the plaintext itself while there is no key.
  [[nodiscard]] Result<void> encrypt_and_hash(std::string_view plaintext, std::string& out);
  /// Appends the plaintext. Errc::link_handshake, with `out` unchanged, when authentication fails.
  [[nodiscard]] Result<void> decrypt_and_hash(std::string_view text, std::string& out);

  [[nodiscard]] const Digest& hash() const noexcept { return hash_; }
  /// The transport keys; the initiator sends with the first.
  [[nodiscard]] DerivedKeys split() const { return derive_keys(chaining_key_, {}); }

 private:
  Digest hash_{};
  Secret chaining_key_;
  Secret key_;
  bool has_key_ = false;
  std::uint64_t nonce_ = 0;
  AesGcm cipher_;
};

}  // namespace peercore::crypto
