#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "peercore/base/result.hpp"
#include "peercore/crypto/ed25519.hpp"
#include "peercore/crypto/secret.hpp"
#include "peercore/crypto/verified_cache.hpp"
#include "peercore/crypto/x25519.hpp"

namespace peercore::crypto {

/// The highest and lowest supported link protocol versions. Both sides announce their highest and use the smaller.
inline constexpr std::uint8_t kLinkVersion = 1;
inline constexpr std::uint8_t kOldestLinkVersion = 1;

/// SHA-256 of an Ed25519 public key, in hexadecimal.
[[nodiscard]] std::string peer_id_of(const PublicKey& public_key);

/// What a node presents in every handshake: an X25519 static key, signed once by its identity. Thread-safe.
class LinkIdentity {
 public:
  /// Generates the static key. The link protocol defines the `features` bits.
  [[nodiscard]] static Result<LinkIdentity> create(const KeyPair& identity, std::uint32_t features);
  /// With a given static key.
  LinkIdentity(const KeyPair& identity, std::uint32_t features, DhKeyPair static_key);

  [[nodiscard]] const PublicKey& public_key() const noexcept { return public_key_; }
  [[nodiscard]] std::uint32_t features() const noexcept { return features_; }
  [[nodiscard]] const DhKeyPair& static_key() const noexcept { return static_key_; }
  /// The identity payload (docs/internals/formats/wire_format.md).
  [[nodiscard]] std::string_view payload() const noexcept { return payload_; }
  /// With a key, a handshake succeeds only with a peer that has the same. Set it before the first handshake.
  [[nodiscard]] const std::optional<Secret>& network_key() const noexcept { return network_key_; }
  void set_network_key(const std::optional<Secret>& key) noexcept { network_key_ = key; }

 private:
  PublicKey public_key_;
  std::uint32_t features_;
  DhKeyPair static_key_;
  std::string payload_;
  std::optional<Secret> network_key_;
};

/// A peer's verified identity payload.
struct RemoteIdentity {
  PublicKey public_key{};
  std::uint8_t version = 0;  ///< the peer's highest
  std::uint32_t features = 0;
};

/// Parses and verifies identity payloads. Thread-safe; one per node.
///
/// Caches up to `kPairsKept` results (250 bytes each, no expiry), so a returning peer costs 0.2 us instead of 60.
class IdentityVerifier {
 public:
  static constexpr std::size_t kFixedBytes = 1 + 4 + 32 + 64;
  /// Trailing bytes that later versions may add, and this one ignores.
  static constexpr std::size_t kMaxExtension = 256;
  static constexpr std::size_t kPairsKept = 10'000;

  /// `hash_key` must be fresh (`random_hash_key`).
  explicit IdentityVerifier(const HashKey& hash_key, std::size_t pairs_kept = kPairsKept);

  /// Errc::link_handshake for a wrong size, an unsupported version, or a signature that does not cover `static_key`.
  [[nodiscard]] Result<RemoteIdentity> check(std::string_view payload, const DhPublicKey& static_key);

  /// Cached results, invalid ones included.
  [[nodiscard]] std::size_t pairs_known() const { return known_.size(); }

 private:
  [[nodiscard]] bool is_signed(std::string_view public_key, std::string_view signature, const DhPublicKey& static_key);

  VerifiedCache known_;
};

}  // namespace peercore::crypto
