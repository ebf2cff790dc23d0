#pragma once

#include <algorithm>
#include <array>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <string_view>
#include <vector>

#include "peercore/crypto/siphash.hpp"

namespace peercore::wire::cbor {

/// Notices keys of a map, or items of a set, that were chosen to have one hash: a table of n such takes n² steps.
///
/// For unkeyed hashes, such as CPython's of numbers and tuples. Equal hashes are counted, in a table of its own with a
/// keyed hash, where others come together too seldom to matter. Not thread-safe.
class EqualHashes {
 public:
  /// Containers up to this size are not checked.
  static constexpr std::size_t kSmall = 64;
  /// Max items with the same hash in a larger one.
  static constexpr std::uint8_t kMaxEqual = 64;

  /// `bytes`: size of the document that has the containers.
  EqualHashes(const crypto::HashKey& key, std::size_t bytes)
      : key_(key), counts_(std::bit_ceil(std::max(kMinSlots, bytes / 4))) {}

  /// Whether `container`, known by any number of its own, may take one more item of this hash.
  [[nodiscard]] bool take(std::uint64_t container, std::uint64_t hash) noexcept {
    const std::array<std::uint64_t, 2> item = {container, hash};
    const std::string_view bytes(reinterpret_cast<const char*>(item.data()), sizeof item);
    std::uint8_t& count = counts_[crypto::siphash13(key_, bytes) & (counts_.size() - 1)];
    if (count == kMaxEqual) {
      return false;
    }
    ++count;
    return true;
  }

 private:
  static constexpr std::size_t kMinSlots = 1024;

  crypto::HashKey key_;
  std::vector<std::uint8_t> counts_;
};

}  // namespace peercore::wire::cbor
