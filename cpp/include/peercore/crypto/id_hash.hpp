#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <string_view>

#include "peercore/crypto/siphash.hpp"

namespace peercore::crypto {

/// A keyed hash for tables of message ids, which others choose: a UUID takes five multiplications.
///
/// Texts of 8 to 64 bytes go through NH on 64-bit words, the universal hash inside UMAC and VMAC: whichever two texts
/// are chosen without the key, their sums are equal with a chance of about 2^-64. One more keyed multiplication folds
/// the sum. All other texts go through SipHash. Unlike SipHash's, its values tell of the key: they must stay in the
/// process. Thread-safe.
class IdHash {
 public:
  explicit IdHash(const HashKey& key) noexcept;

  [[nodiscard]] [[gnu::always_inline]] std::uint32_t operator()(std::string_view text) const noexcept {
    const std::size_t size = text.size();
    if (size < kWord || size > kLongest) [[unlikely]] {
      return static_cast<std::uint32_t>(siphash13(key_, text));
    }
    // Words from both ends, until they meet. Which bytes count twice depends on the size alone.
    Wide sum = Wide{size} * size_key_;
    for (std::size_t pair = 0; pair * 2 * kWord < size; ++pair) {
      const std::uint64_t front = word_at(text, pair * kWord) + pair_keys_[pair].first;
      const std::uint64_t back = word_at(text, size - (pair + 1) * kWord) + pair_keys_[pair].second;
      sum += Wide{front} * back;
    }
    const Wide mixed = Wide{low(sum) ^ fold_key_.first} * (high(sum) ^ fold_key_.second);
    return static_cast<std::uint32_t>(low(mixed) ^ high(mixed));
  }

 private:
  using Wide = __uint128_t;
  static constexpr std::size_t kWord = sizeof(std::uint64_t);
  static constexpr std::size_t kLongest = 64;

  [[nodiscard]] static std::uint64_t low(Wide number) noexcept { return static_cast<std::uint64_t>(number); }
  [[nodiscard]] static std::uint64_t high(Wide number) noexcept { return low(number >> 64U); }
  [[nodiscard]] static std::uint64_t word_at(std::string_view text, std::size_t at) noexcept {
    std::uint64_t word = 0;
    std::memcpy(&word, text.data() + at, kWord);
    return word;
  }

  HashKey key_;
  std::array<HashKey, kLongest / (2 * kWord)> pair_keys_;
  HashKey fold_key_;
  std::uint64_t size_key_ = 0;
};

}  // namespace peercore::crypto
