#pragma once

#include <array>
#include <cstdint>
#include <string_view>

#include "peercore/base/result.hpp"
#include "peercore/crypto/secret.hpp"

namespace peercore::crypto {

using PublicKey = std::array<std::uint8_t, 32>;
using Signature = std::array<std::uint8_t, 64>;

/// The 32 bytes that an Ed25519 key pair is made from.
using Seed = Secret;

/// An Ed25519 key pair (RFC 8032), by libsodium. Thread-safe. Move-only and wiped on destruction.
class KeyPair {
 public:
  [[nodiscard]] static Result<KeyPair> generate();
  explicit KeyPair(const Seed& seed);
  KeyPair(const KeyPair&) = delete;
  KeyPair& operator=(const KeyPair&) = delete;
  KeyPair(KeyPair&&) noexcept = default;
  KeyPair& operator=(KeyPair&&) noexcept = default;
  ~KeyPair() = default;

  [[nodiscard]] const PublicKey& public_key() const noexcept { return public_key_; }
  /// The private key. The caller must protect any copy.
  [[nodiscard]] const Seed& seed() const noexcept { return seed_; }
  /// Deterministic. About 20 us.
  [[nodiscard]] Signature sign(std::string_view message) const;

 private:
  Seed seed_;
  PublicKey public_key_{};
};

/// A signature to verify.
struct Claim {
  std::string_view public_key;
  std::string_view message;
  std::string_view signature;
};

/// About 60 us. Also false for a key or signature of the wrong size, a small-order key or a non-canonical encoding.
[[nodiscard]] bool verify(const Claim& claim) noexcept;

}  // namespace peercore::crypto
