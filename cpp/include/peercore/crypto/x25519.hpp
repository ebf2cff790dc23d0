#pragma once

#include <array>
#include <cstdint>
#include <span>
#include <vector>

#include "peercore/base/result.hpp"
#include "peercore/crypto/secret.hpp"

namespace peercore::crypto {

using DhPublicKey = std::array<std::uint8_t, 32>;

/// An X25519 key pair (RFC 7748), by libsodium. Wiped when it goes. Thread-safe once made. Move-only, so that there is
/// one place of the secret.
class DhKeyPair {
 public:
  /// About 35 us.
  [[nodiscard]] static Result<DhKeyPair> generate();
  /// The pair of a private key; any 32 bytes are one.
  explicit DhKeyPair(const Secret& secret);
  /// The pairs of a few private keys, in their order: four take about 30 us less than one by one.
  /// Errc::crypto_failed.
  [[nodiscard]] static Result<std::vector<DhKeyPair>> of_each(std::span<const Secret> secrets);
  DhKeyPair(const DhKeyPair&) = delete;
  DhKeyPair& operator=(const DhKeyPair&) = delete;
  DhKeyPair(DhKeyPair&&) noexcept = default;
  DhKeyPair& operator=(DhKeyPair&&) noexcept = default;
  ~DhKeyPair() = default;

  [[nodiscard]] const DhPublicKey& public_key() const noexcept { return public_key_; }
  /// The secret that the owner of `other` finds too; about 40 us. Errc::link_handshake for a point of low order, with
  /// which the secret is zero whatever this key is (RFC 7748, section 6.1).
  [[nodiscard]] Result<Secret> agree(const DhPublicKey& other) const;

 private:
  DhKeyPair(const Secret& secret, const DhPublicKey& public_key) : secret_(secret), public_key_(public_key) {}

  Secret secret_;
  DhPublicKey public_key_{};
};

}  // namespace peercore::crypto
