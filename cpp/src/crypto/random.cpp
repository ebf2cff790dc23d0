#include "peercore/crypto/random.hpp"

#include <openssl/rand.h>

#include <algorithm>
#include <array>

#include "crypto/error_queue_guard.hpp"

namespace peercore::crypto {

Result<void> draw_random(std::span<std::uint8_t> out) {
  const ErrorQueueGuard errors;
  if (RAND_priv_bytes(out.data(), static_cast<int>(out.size())) != 1) {
    return Error{Errc::crypto_failed, "OpenSSL failed to generate random bytes"};
  }
  return {};
}

Result<HashKey> random_hash_key() {
  HashKey key;
  std::array<std::uint8_t, sizeof key> bytes{};
  PEERCORE_RETURN_IF_ERROR(draw_random(bytes));
  std::copy_n(bytes.data(), sizeof key, reinterpret_cast<std::uint8_t*>(&key));
  return key;
}

}  // namespace peercore::crypto
