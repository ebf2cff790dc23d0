#pragma once

// Whole messages, encrypted by libsodium. Thread-safe. The caller provides `out`, of exactly the size that is named.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>

#include "peercore/crypto/ed25519.hpp"

namespace peercore::crypto {

inline constexpr std::size_t kSealOverhead = 48;
inline constexpr std::size_t kAeadOverhead = 40;

/// A sealed box (`crypto_box_seal`) for the X25519 form of an Ed25519 key; it does not say who made it.
/// `out`: the plaintext's size plus kSealOverhead. False if `public_key` is no valid Ed25519 key.
[[nodiscard]] bool seal(std::string_view public_key, std::string_view plaintext, std::span<std::uint8_t> out) noexcept;
/// `out`: the box's size less kSealOverhead. False if the box is damaged or for another key.
[[nodiscard]] bool unseal(const KeyPair& recipient, std::string_view box, std::span<std::uint8_t> out) noexcept;

/// A key of 32 bytes, and data that is authenticated but not encrypted.
struct AeadContext {
  std::string_view key;
  std::string_view associated;
};

/// XChaCha20-Poly1305: a random nonce, the ciphertext and the tag. No counter has to survive a crash.
/// `out`: the plaintext's size plus kAeadOverhead. False for a key of another size, or without entropy.
[[nodiscard]] bool encrypt(const AeadContext& context, std::string_view plaintext, std::span<std::uint8_t> out);
/// `out`: the message's size less kAeadOverhead. False if anything differs from what was encrypted.
[[nodiscard]] bool decrypt(const AeadContext& context, std::string_view message, std::span<std::uint8_t> out) noexcept;

}  // namespace peercore::crypto
