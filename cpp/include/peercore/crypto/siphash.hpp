#pragma once

#include <cstdint>
#include <string_view>

namespace peercore::crypto {

/// Generate one for each table (`random_hash_key`).
struct HashKey {
  std::uint64_t first = 0;
  std::uint64_t second = 0;
};

/// SipHash-1-3 (Aumasson and Bernstein, 2012), against hash flooding by remote keys. Not for authentication.
[[nodiscard]] std::uint64_t siphash13(const HashKey& key, std::string_view bytes) noexcept;

/// The same with the rounds of SipHash-2-4, for which test vectors are published.
[[nodiscard]] std::uint64_t siphash24(const HashKey& key, std::string_view bytes) noexcept;

}  // namespace peercore::crypto
