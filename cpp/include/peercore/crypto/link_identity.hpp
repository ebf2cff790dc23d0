#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <utility>

#include "peercore/base/result.hpp"
#include "peercore/crypto/ed25519.hpp"
#include "peercore/crypto/verified_cache.hpp"
#include "peercore/crypto/x25519.hpp"

namespace peercore::crypto {

/// The newest version of records, frames and sessions that this library speaks, and the oldest. Each side names its
/// newest one in its identity payload; both use the smaller of the two numbers.
inline constexpr std::uint8_t kLinkVersion = 1;
inline constexpr std::uint8_t kOldestLinkVersion = 1;

/// SHA-256 of an Ed25519 public key, in hexadecimal digits: who a node is.
[[nodiscard]] std::string peer_id_of(const PublicKey& public_key);

/// What a node shows of itself in every handshake: an X25519 static key, and its identity's signature for it.
/// Thread-safe once made. The signature is made once, here; the identity itself is not needed afterwards.
class LinkIdentity {
 public:
  /// Draws a static key. `features` are bits whose meaning the link's frames define.
  [[nodiscard]] static Result<LinkIdentity> create(const KeyPair& identity, std::uint32_t features);
  /// With a given static key.
  LinkIdentity(const KeyPair& identity, std::uint32_t features, DhKeyPair static_key);

  [[nodiscard]] const PublicKey& public_key() const noexcept { return public_key_; }
  [[nodiscard]] std::uint32_t features() const noexcept { return features_; }
  [[nodiscard]] const DhKeyPair& static_key() const noexcept { return static_key_; }
  /// The identity payload (docs/wire_format.md).
  [[nodiscard]] std::string_view payload() const noexcept { return payload_; }

 private:
  PublicKey public_key_;
  std::uint32_t features_;
  DhKeyPair static_key_;
  std::string payload_;
};

/// What a peer's identity payload says, its signature checked.
struct RemoteIdentity {
  PublicKey public_key{};
  std::uint8_t version = 0;    ///< the newest one that the peer speaks
  std::uint32_t features = 0;  ///< all that the peer has
};

/// Reads identity payloads and checks them. Thread-safe; one for all handshakes of a node.
///
/// A signature that was checked once is remembered with its keys, so that a peer that comes back costs 0.2 us instead
/// of 60; at most `kPairsKept` of them, about 250 bytes each. The answer cannot change, so it does not age.
class IdentityVerifier {
 public:
  static constexpr std::size_t kFixedBytes = 1 + 4 + 32 + 64;
  /// What later versions may add at the end of the payload, which this one does not read.
  static constexpr std::size_t kMaxExtension = 256;
  static constexpr std::size_t kPairsKept = 10'000;

  /// `hash_key` is drawn for this object (`random_hash_key`).
  explicit IdentityVerifier(const HashKey& hash_key, std::size_t pairs_kept = kPairsKept);

  /// `static_key` is the one with which the payload came. Errc::link_handshake for a payload of a wrong size, a version
  /// that is no longer spoken and a signature that is not this identity's for this static key.
  [[nodiscard]] Result<RemoteIdentity> check(std::string_view payload, const DhPublicKey& static_key);

  /// Signatures remembered, wrong ones included.
  [[nodiscard]] std::size_t pairs_known() const { return known_.size(); }

 private:
  [[nodiscard]] bool is_signed(std::string_view public_key, std::string_view signature, const DhPublicKey& static_key);

  VerifiedCache known_;
};

}  // namespace peercore::crypto
