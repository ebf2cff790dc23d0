#pragma once

#include <cstdint>
#include <span>

#include "peercore/base/result.hpp"
#include "peercore/crypto/siphash.hpp"

namespace peercore::crypto {

/// Fills `out` from OpenSSL's generator for secrets. Errc::crypto_failed when it has no entropy. Thread-safe.
[[nodiscard]] Result<void> draw_random(std::span<std::uint8_t> out);
/// A random key for a hash table. Errors as above.
[[nodiscard]] Result<HashKey> random_hash_key();

}  // namespace peercore::crypto
