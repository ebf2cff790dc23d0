#pragma once

#include <array>
#include <cstdint>
#include <span>
#include <vector>

#include "peercore/base/result.hpp"
#include "peercore/crypto/secret.hpp"

namespace peercore::crypto {

using DhPublicKey = std::array<std::uint8_t, 32>;

/// An X25519 key pair (RFC 7748), by libsodium. Thread-safe. Move-only and wiped on destruction.
class DhKeyPair {
 public:
  /// About 35 us.
  [[nodiscard]] static Result<DhKeyPair> generate();
  /// Any 32 bytes are a valid private key.
  explicit DhKeyPair(const Secret& secret);
  /// Batch form; saves about 30 us for four keys. Errc::crypto_failed.
  [[nodiscard]] static Result<std::vector<DhKeyPair>> of_each(std::span<const Secret> secrets);
  DhKeyPair(const DhKeyPair&) = delete;
  DhKeyPair& operator=(const DhKeyPair&) = delete;
  DhKeyPair(DhKeyPair&&) noexcept = default;
  DhKeyPair& operator=(DhKeyPair&&) noexcept = default;
  ~DhKeyPair() = default;

  [[nodiscard]] const DhPublicKey& public_key() const noexcept { return public_key_; }
  /// The shared secret; about 40 us. Errc::link_handshake for a low-order point (RFC 7748, section 6.1).
  [[nodiscard]] Result<Secret> agree(const DhPublicKey& other) const;

 private:
  DhKeyPair(const Secret& secret, const DhPublicKey& public_key) : secret_(secret), public_key_(public_key) {}

  Secret secret_;
  DhPublicKey public_key_{};
};

}  // namespace peercore::crypto
