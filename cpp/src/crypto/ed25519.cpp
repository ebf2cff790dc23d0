#include "peercore/crypto/ed25519.hpp"

#include <algorithm>
#include <array>

#include "crypto/sodium_ready.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/random.hpp"

namespace peercore::crypto {
namespace {

/// libsodium's signing key: the seed and the public key.
struct SecretKey {
  std::array<std::uint8_t, crypto_sign_ed25519_SECRETKEYBYTES> bytes{};

  SecretKey() = default;
  SecretKey(const SecretKey&) = delete;
  SecretKey& operator=(const SecretKey&) = delete;
  ~SecretKey() { wipe(bytes.data(), bytes.size()); }
};
static_assert(sizeof(SecretKey) == sizeof(Seed) + sizeof(PublicKey));

}  // namespace

Result<KeyPair> KeyPair::generate() {
  Seed seed;
  const Result<void> drawn = draw_random(seed.bytes);
  return drawn ? Result<KeyPair>(KeyPair(seed)) : drawn.error();
}

KeyPair::KeyPair(const Seed& seed) : seed_(seed) {
  prepare_sodium();
  SecretKey unused;
  crypto_sign_ed25519_seed_keypair(public_key_.data(), unused.bytes.data(), seed_.bytes.data());
}

Signature KeyPair::sign(std::string_view message) const {
  SecretKey key;
  std::copy(public_key_.begin(), public_key_.end(),
            std::copy(seed_.bytes.begin(), seed_.bytes.end(), key.bytes.begin()));
  Signature signature{};
  crypto_sign_ed25519_detached(signature.data(), nullptr, data_of(message), message.size(), key.bytes.data());
  return signature;
}

bool verify(const Claim& claim) noexcept {
  prepare_sodium();
  return claim.public_key.size() == sizeof(PublicKey) && claim.signature.size() == sizeof(Signature) &&
         crypto_sign_ed25519_verify_detached(data_of(claim.signature), data_of(claim.message), claim.message.size(),
                                             data_of(claim.public_key)) == 0;
}

}  // namespace peercore::crypto
