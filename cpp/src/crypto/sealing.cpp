#include "peercore/crypto/sealing.hpp"

#include "crypto/sodium_ready.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/random.hpp"
#include "peercore/crypto/x25519.hpp"

namespace peercore::crypto {
namespace {

constexpr std::size_t kSealingNonceBytes = crypto_aead_xchacha20poly1305_ietf_NPUBBYTES;
static_assert(kSealOverhead == crypto_box_SEALBYTES);
static_assert(kAeadOverhead == kSealingNonceBytes + crypto_aead_xchacha20poly1305_ietf_ABYTES);
static_assert(sizeof(Secret) == crypto_aead_xchacha20poly1305_ietf_KEYBYTES);

}  // namespace

bool seal(std::string_view public_key, std::string_view plaintext, std::span<std::uint8_t> out) noexcept {
  prepare_sodium();
  DhPublicKey converted{};
  return public_key.size() == sizeof(PublicKey) && out.size() == plaintext.size() + kSealOverhead &&
         crypto_sign_ed25519_pk_to_curve25519(converted.data(), data_of(public_key)) == 0 &&
         crypto_box_seal(out.data(), data_of(plaintext), plaintext.size(), converted.data()) == 0;
}

bool unseal(const KeyPair& recipient, std::string_view box, std::span<std::uint8_t> out) noexcept {
  Secret secret;
  DhPublicKey converted{};
  // The conversion reads only the seed, which is the first half of libsodium's signing key.
  return box.size() == out.size() + kSealOverhead &&
         crypto_sign_ed25519_sk_to_curve25519(secret.bytes.data(), recipient.seed().bytes.data()) == 0 &&
         crypto_scalarmult_curve25519_base(converted.data(), secret.bytes.data()) == 0 &&
         crypto_box_seal_open(out.data(), data_of(box), box.size(), converted.data(), secret.bytes.data()) == 0;
}

bool encrypt(const AeadContext& context, std::string_view plaintext, std::span<std::uint8_t> out) {
  prepare_sodium();
  return context.key.size() == sizeof(Secret) && out.size() == plaintext.size() + kAeadOverhead &&
         draw_random(out.first(kSealingNonceBytes)) &&
         crypto_aead_xchacha20poly1305_ietf_encrypt(
             out.subspan(kSealingNonceBytes).data(), nullptr, data_of(plaintext), plaintext.size(),
             data_of(context.associated), context.associated.size(), nullptr, out.data(), data_of(context.key)) == 0;
}

bool decrypt(const AeadContext& context, std::string_view message, std::span<std::uint8_t> out) noexcept {
  prepare_sodium();
  return context.key.size() == sizeof(Secret) && message.size() == out.size() + kAeadOverhead &&
         crypto_aead_xchacha20poly1305_ietf_decrypt(
             out.data(), nullptr, nullptr, data_of(message) + kSealingNonceBytes, message.size() - kSealingNonceBytes,
             data_of(context.associated), context.associated.size(), data_of(message), data_of(context.key)) == 0;
}

}  // namespace peercore::crypto

// `seal` takes its ephemeral key from libsodium's generator, which the mesh simulator must seed to be deterministic. A
// statically linked libsodium exports nothing, so the simulator calls this function through ctypes.
extern "C" [[gnu::visibility("default")]] int peercore_set_sodium_random(randombytes_implementation* generator) {
  return randombytes_set_implementation(generator);
}
