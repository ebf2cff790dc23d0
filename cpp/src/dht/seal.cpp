#include "peercore/dht/seal.hpp"

#include <sodium.h>

#include <utility>

#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/hmac.hpp"

namespace peercore::dht {
namespace {

// A plain node reads the header as a message of an unknown kind with the value nil, and ignores it quietly.
constexpr char kSealed = 2, kNil = '\xC0';
constexpr std::size_t kHeaderBytes = 1 + sizeof(Token) + 1;
constexpr std::size_t kTagBytes = crypto_aead_xchacha20poly1305_ietf_ABYTES;
constexpr std::size_t kNoncesKept = 32768;
static_assert(Seal::kOverheadBytes == kHeaderBytes + kTagBytes);

using Nonce = std::array<std::uint8_t, crypto_aead_xchacha20poly1305_ietf_NPUBBYTES>;

Nonce nonce_in(std::string_view header) {
  Nonce nonce{};
  std::memcpy(nonce.data(), header.data(), kHeaderBytes);
  return nonce;
}

}  // namespace

Seal::Seal(const crypto::Secret& network_key, const crypto::HashKey& hash_key)
    : key_(crypto::Hmac().digest(network_key, "peercore dht seal 1")), opened_(hash_key, kNoncesKept) {}

std::string Seal::close(std::string_view datagram, const Token& nonce) const {
  std::string sealed = kSealed + std::string(crypto::view_of(nonce)) + kNil;
  sealed.resize(kHeaderBytes + datagram.size() + kTagBytes);
  crypto_aead_xchacha20poly1305_ietf_encrypt(reinterpret_cast<std::uint8_t*>(&sealed[kHeaderBytes]), nullptr,
                                             crypto::data_of(datagram), datagram.size(), nullptr, 0, nullptr,
                                             nonce_in(sealed).data(), key_.bytes.data());
  return sealed;
}

std::optional<std::string> Seal::open(std::string_view sealed) {
  if (sealed.size() < kHeaderBytes + kTagBytes) {
    return std::nullopt;
  }
  std::string datagram(sealed.size() - kHeaderBytes - kTagBytes, '\0');
  if (crypto_aead_xchacha20poly1305_ietf_decrypt(reinterpret_cast<std::uint8_t*>(datagram.data()), nullptr, nullptr,
                                                 crypto::data_of(sealed) + kHeaderBytes, sealed.size() - kHeaderBytes,
                                                 nullptr, 0, nonce_in(sealed).data(), key_.bytes.data()) != 0) {
    return std::nullopt;
  }
  Token nonce;
  std::memcpy(nonce.data(), &sealed[1], nonce.size());
  return std::exchange(opened_.put(nonce), true) ? std::nullopt : std::optional(std::move(datagram));
}

}  // namespace peercore::dht
