#include "peercore/crypto/x25519.hpp"

#include <openssl/bn.h>

#include <memory>

#include "crypto/error_queue_guard.hpp"
#include "crypto/sodium_ready.hpp"
#include "peercore/crypto/random.hpp"

namespace peercore::crypto {
namespace {

using Number = std::unique_ptr<BIGNUM, decltype(&BN_free)>;

Number new_number() { return {BN_new(), BN_free}; }

// Converts Ed25519 points to X25519 keys: u = (1 + y) / (1 - y) modulo 2^255 - 19 (RFC 7748, section 4.1), with one
// batched inversion. The inputs are public, so variable time is safe. False when memory runs out.
bool to_montgomery(std::span<DhPublicKey> points) {
  constexpr int kBytes = sizeof(DhPublicKey);
  const std::unique_ptr<BN_CTX, decltype(&BN_CTX_free)> scratch(BN_CTX_new(), BN_CTX_free);
  const Number prime = new_number();
  const Number common = new_number();
  const Number denominator = new_number();
  const auto multiply = [&](const Number& product, const Number& factor) {
    return BN_mod_mul(product.get(), product.get(), factor.get(), prime.get(), scratch.get()) == 1;
  };
  bool fine = scratch && prime && common && denominator && BN_set_bit(prime.get(), 255) == 1 &&
              BN_sub_word(prime.get(), 19) == 1 && BN_one(common.get()) == 1;
  std::vector<Number> numerators;
  for (DhPublicKey& point : points) {
    point.back() &= 0x7fU;  // the sign of x
    Number y(BN_lebin2bn(point.data(), kBytes, nullptr), BN_free);
    fine = fine && y && BN_sub(denominator.get(), BN_value_one(), y.get()) == 1 && BN_add_word(y.get(), 1) == 1 &&
           multiply(y, common) && multiply(common, denominator);
    for (const Number& earlier : numerators) {
      fine = fine && multiply(earlier, denominator);
    }
    numerators.push_back(std::move(y));
  }
  const Number inverse(fine ? BN_mod_inverse(nullptr, common.get(), prime.get(), scratch.get()) : nullptr, BN_free);
  for (std::size_t i = 0; i < points.size(); ++i) {
    fine = fine && inverse && multiply(numerators[i], inverse) &&
           BN_bn2lebinpad(numerators[i].get(), points[i].data(), kBytes) == kBytes;
  }
  return fine;
}

}  // namespace

static_assert(crypto_scalarmult_curve25519_BYTES == sizeof(DhPublicKey));
static_assert(crypto_scalarmult_curve25519_SCALARBYTES == sizeof(Secret));

Result<DhKeyPair> DhKeyPair::generate() {
  Secret secret;
  const Result<void> drawn = draw_random(secret.bytes);
  return drawn ? Result<DhKeyPair>(DhKeyPair(secret)) : drawn.error();
}

DhKeyPair::DhKeyPair(const Secret& secret) : secret_(secret) {
  prepare_sodium();
  crypto_scalarmult_curve25519_base(public_key_.data(), secret_.bytes.data());
}

// libsodium has tables for the base point on Ed25519, where a key takes half the time.
Result<std::vector<DhKeyPair>> DhKeyPair::of_each(std::span<const Secret> secrets) {
  prepare_sodium();
  const ErrorQueueGuard errors;
  std::vector<DhPublicKey> keys(secrets.size());
  bool fine = true;
  for (std::size_t i = 0; i < secrets.size(); ++i) {
    Secret scalar = secrets[i];
    scalar.bytes.back() |= 0x40U;  // clamping sets it anyway; zero would be rejected
    fine = fine && crypto_scalarmult_ed25519_base(keys[i].data(), scalar.bytes.data()) == 0;
  }
  if (!fine || !to_montgomery(keys)) {
    return Error{Errc::crypto_failed, "X25519 key generation failed"};
  }
  std::vector<DhKeyPair> pairs;
  pairs.reserve(secrets.size());
  for (std::size_t i = 0; i < secrets.size(); ++i) {
    pairs.push_back({secrets[i], keys[i]});
  }
  return pairs;
}

Result<Secret> DhKeyPair::agree(const DhPublicKey& other) const {
  Secret shared;
  if (crypto_scalarmult_curve25519(shared.bytes.data(), secret_.bytes.data(), other.data()) != 0) {
    return Error{Errc::link_handshake, "the peer's key is a point of low order"};
  }
  return shared;
}

}  // namespace peercore::crypto
