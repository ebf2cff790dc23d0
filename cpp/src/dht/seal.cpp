#include "peercore/dht/seal.hpp"

#include <span>
#include <utility>

#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/hmac.hpp"
#include "peercore/crypto/sealing.hpp"

namespace peercore::dht {
namespace {

// With these two bytes around the nonce's beginning, a plain node reads a message of an unknown kind with the value
// nil, and ignores it quietly.
constexpr char kSealed = 2, kNil = '\xC0';
constexpr std::size_t kNilAt = 1 + sizeof(Token);
constexpr std::size_t kNoncesKept = 32768;
static_assert(Seal::kOverheadBytes == crypto::kAeadOverhead + 2);

std::span<std::uint8_t> writable(std::string& bytes) {
  return {reinterpret_cast<std::uint8_t*>(bytes.data()), bytes.size()};
}

}  // namespace

Seal::Seal(const crypto::Secret& network_key, const crypto::HashKey& hash_key)
    : key_(crypto::Hmac().digest(network_key, "peercore dht seal 1")), opened_(hash_key, kNoncesKept) {}

std::string Seal::close(std::string_view datagram) const {
  std::string sealed(1 + datagram.size() + crypto::kAeadOverhead, kSealed);
  if (!crypto::encrypt({crypto::view_of(key_.bytes), {}}, datagram, writable(sealed).subspan(1))) {
    return {};
  }
  return sealed.insert(kNilAt, 1, kNil);
}

std::optional<std::string> Seal::open(std::string_view sealed) {
  if (sealed.size() < kOverheadBytes || sealed[0] != kSealed || sealed[kNilAt] != kNil) {
    return std::nullopt;
  }
  const std::string message = std::string(sealed.substr(1, sizeof(Token))).append(sealed.substr(kNilAt + 1));
  std::string datagram(sealed.size() - kOverheadBytes, '\0');
  if (!crypto::decrypt({crypto::view_of(key_.bytes), {}}, message, writable(datagram))) {
    return std::nullopt;
  }
  Token nonce;
  std::memcpy(nonce.data(), message.data(), nonce.size());
  const bool is_replay = std::exchange(opened_.put(nonce), true);
  if (is_replay) {
    return std::nullopt;
  }
  return datagram;
}

}  // namespace peercore::dht
