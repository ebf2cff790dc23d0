#pragma once

#include <cstddef>
#include <limits>

namespace peercore {

/// Bounds on the memory and disk that remote input can occupy in the rate limiter, the offline queue and the validator
/// of registry entries. Other components declare their limits beside their own code.
struct Limits {
  /// "No bound", for callers who ask for v1.2's unbounded tables.
  static constexpr std::size_t kUnlimited = std::numeric_limits<std::size_t>::max();

  /// Token buckets kept by one rate limiter. 100 000 keys are about 8 MB beside their text; evicting a bucket that is
  /// full again loses nothing, so the bound only shows under attack or with very slow refill.
  std::size_t max_buckets = 100'000;

  /// Bytes of key text kept by one table. Keys come from the network (paths, header values): without this bound
  /// 100 000 keys of 64 KB each would be 6.4 GB.
  std::size_t max_key_bytes = std::size_t{64} << 20U;

  /// Bytes of one message's payload in the offline queue, as JSON text. Larger things belong into a file that the
  /// message names.
  std::size_t max_queue_payload_bytes = std::size_t{16} << 20U;

  /// Pending messages of one recipient in the offline queue, and of all together. Far above what a stack that works
  /// keeps; reached by one whose recipients never come back.
  std::size_t max_queue_rows_per_recipient = 1'000'000;
  std::size_t max_queue_rows = 10'000'000;

  /// Bytes of all signed fields of one registry entry. Its signature is not looked at beyond: hashing a megabyte takes
  /// longer than the check itself.
  std::size_t max_signed_bytes = std::size_t{256} << 10U;

  /// Bytes of entries whose signatures were checked, kept by one validator: 10 000 of them are about 5 MB.
  std::size_t max_verified_bytes = std::size_t{16} << 20U;

  /// Bytes of the pages that hold key text. Keys of changing length can leave those pages half empty.
  [[nodiscard]] std::size_t max_key_page_bytes() const noexcept {
    constexpr std::size_t kPageOfEachSize = std::size_t{256} << 10U;
    return max_key_bytes > kUnlimited / 4 ? kUnlimited : 2 * max_key_bytes + kPageOfEachSize;
  }
};

}  // namespace peercore
