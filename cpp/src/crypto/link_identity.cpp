#include "peercore/crypto/link_identity.hpp"

#include <algorithm>
#include <limits>

#include "peercore/base/big_endian.hpp"
#include "peercore/base/hex.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/sha256.hpp"

namespace peercore::crypto {
namespace {

// Domain separation: no other signature by the identity is valid for a static key.
constexpr std::string_view kPurpose = "peercore link static key v1";

constexpr std::size_t kFeaturesAt = 1;
constexpr std::size_t kPublicKeyAt = kFeaturesAt + 4;
constexpr std::size_t kSignatureAt = kPublicKeyAt + sizeof(PublicKey);
static_assert(kSignatureAt + sizeof(Signature) == IdentityVerifier::kFixedBytes);

constexpr Seconds kNow{0.0};
constexpr Seconds kForever{std::numeric_limits<double>::infinity()};

std::string signed_text(const DhPublicKey& static_key) {
  std::string text(kPurpose);
  text += view_of(static_key);
  return text;
}

std::uint32_t read_u32(std::string_view bytes) {
  std::uint32_t value = 0;
  for (const char byte : bytes.substr(0, 4)) {
    value = value << 8U | static_cast<std::uint8_t>(byte);
  }
  return value;
}

}  // namespace

std::string peer_id_of(const PublicKey& public_key) { return to_hex(view_of(sha256(view_of(public_key)))); }

Result<LinkIdentity> LinkIdentity::create(const KeyPair& identity, std::uint32_t features) {
  Result<DhKeyPair> static_key = DhKeyPair::generate();
  return static_key ? Result<LinkIdentity>(LinkIdentity(identity, features, std::move(static_key).value()))
                    : static_key.error();
}

LinkIdentity::LinkIdentity(const KeyPair& identity, std::uint32_t features, DhKeyPair static_key)
    : public_key_(identity.public_key()),
      features_(features),
      static_key_(std::move(static_key)),
      payload_(kPublicKeyAt, static_cast<char>(kLinkVersion)) {
  put_number<kPublicKeyAt - kFeaturesAt>(&payload_[kFeaturesAt], features);
  payload_ += view_of(public_key_);
  payload_ += view_of(identity.sign(signed_text(static_key_.public_key())));
}

IdentityVerifier::IdentityVerifier(const HashKey& hash_key, std::size_t pairs_kept)
    : known_(hash_key, {.max_entries = pairs_kept, .ttl = kForever}) {}

bool IdentityVerifier::is_signed(std::string_view public_key, std::string_view signature,
                                 const DhPublicKey& static_key) {
  std::string content(view_of(static_key));
  content += public_key;
  content += signature;
  const KeyView key = known_.key_of(content);
  if (const std::optional<bool> known = known_.find(key, kNow)) {
    return *known;
  }
  const bool valid = verify({public_key, signed_text(static_key), signature});
  known_.store(key, valid, kNow);
  return valid;
}

Result<RemoteIdentity> IdentityVerifier::check(std::string_view payload, const DhPublicKey& static_key) {
  if (payload.size() < kFixedBytes || payload.size() > kFixedBytes + kMaxExtension) {
    return Error{Errc::link_handshake, "the peer's identity payload has " + std::to_string(payload.size()) + " bytes"};
  }
  RemoteIdentity identity;
  identity.version = static_cast<std::uint8_t>(payload.front());
  if (identity.version < kOldestLinkVersion) {
    return Error{Errc::link_handshake, "the peer speaks version " + std::to_string(identity.version) +
                                           " of the link protocol; the minimum is " +
                                           std::to_string(kOldestLinkVersion)};
  }
  identity.features = read_u32(payload.substr(kFeaturesAt));
  const std::string_view public_key = payload.substr(kPublicKeyAt, sizeof(PublicKey));
  if (!is_signed(public_key, payload.substr(kSignatureAt, sizeof(Signature)), static_key)) {
    return Error{Errc::link_handshake, "the peer's identity has not signed its static key"};
  }
  std::copy(public_key.begin(), public_key.end(), identity.public_key.begin());
  return identity;
}

}  // namespace peercore::crypto
