#pragma once

#include <bit>
#include <cstddef>
#include <cstdint>
#include <vector>

#include "peercore/base/prefetch.hpp"

namespace peercore {

/// The buckets of a chained hash table, each with a filter that avoids nearly all chain walks for missing keys.
///
/// Made for tables in which most lookups miss and are followed by an insert, as the ids of new messages are: both touch
/// one place of this index, and no other item. The filter has seven bits of each item's hash, in groups of seven with
/// open addressing, after Abseil's Swiss tables and Folly's F14. Those also have an address for each tag, which is six
/// times the memory: 100,000 items would not fit in the L2 cache.
///
/// The owner has the items and their chains; a `Link` names one of them, and `Link{}` is in a new bucket. The index
/// does not grow: its owner, which knows the hashes, fills a larger one. Hashes have to be well mixed. Not thread-safe.
template <class Link>
class HashIndex {
 public:
  /// With room for `least` items or more.
  explicit HashIndex(std::size_t least = 0)
      : mask_(std::bit_ceil((least + kLoad - 1) / kLoad) - 1), buckets_(mask_ + 1) {}

  [[nodiscard]] std::size_t size() const noexcept { return size_; }
  /// A power of two.
  [[nodiscard]] std::size_t capacity() const noexcept { return (mask_ + 1) * kLoad; }
  /// How much room the next one should have. Small ones grow fourfold: that moves each item a third as often.
  [[nodiscard]] std::size_t next_size() const noexcept { return size_ < kLarge ? 4 * size_ : size_ + size_ / 4; }

  /// Starts loading what is needed to look for, insert or erase an item of this hash.
  void prefetch(std::uint32_t hash) const noexcept { peercore::prefetch(&buckets_[hash & mask_]); }

  /// True if an item of this hash is there, and for about one in forty of the others.
  [[nodiscard]] [[gnu::always_inline]] bool may_have(std::uint32_t hash) const noexcept {
    const Bucket& home = buckets_[hash & mask_];
    if (home.matching(hash) != 0) {
      return true;
    }
    if (home.overflowed()) [[unlikely]] {
      return may_have_passed(hash);
    }
    return false;
  }

  /// Where the chain begins that has the items of this hash, among others.
  [[nodiscard]] Link head(std::uint32_t hash) const noexcept { return buckets_[hash & mask_].head; }
  void set_head(std::uint32_t hash, Link link) noexcept { buckets_[hash & mask_].head = link; }

  /// Makes an item the head of its chain, and returns the former one. Only below the `capacity`.
  [[nodiscard]] [[gnu::always_inline]] Link insert(std::uint32_t hash, Link item) noexcept {
    std::size_t at = hash & mask_;
    const Link former = buckets_[at].head;
    buckets_[at].head = item;
    while (buckets_[at].vacant() == 0) [[unlikely]] {
      buckets_[at].tags += buckets_[at].one_passed();
      at = (at + 1) & mask_;
    }
    buckets_[at].tags |= tag_of(hash) * first_of(buckets_[at].vacant());
    ++size_;
    return former;
  }

  /// Takes a hash that was inserted out of the filter. The owner unlinks it from the chain.
  void erase(std::uint32_t hash) noexcept {
    // The first such tag may be another item's, to which this one's is left: the counts lead there as well.
    std::size_t at = hash & mask_;
    for (; buckets_[at].matching(hash) == 0; at = (at + 1) & mask_) {
      buckets_[at].tags -= buckets_[at].one_passed();
    }
    buckets_[at].tags ^= tag_of(hash) * first_of(buckets_[at].matching(hash));
    --size_;
  }

  /// Calls `use(head)` for each bucket.
  template <class Use>
  void each_head(const Use& use) const {
    for (const Bucket& bucket : buckets_) {
      use(Link{bucket.head});
    }
  }

 private:
  using Word = std::uint64_t;

  static constexpr std::size_t kLoad = 4;  // on average at most; one bucket in twenty overflows then
  static constexpr std::size_t kLarge = std::size_t{1} << 16U;
  static constexpr Word kOnes = 0x0001010101010101U;
  static constexpr Word kTaken = kOnes * 0x80;
  static constexpr Word kOnePassed = Word{1} << 56U;

  // Sets of places are words with the high bits of their tags.
  struct [[gnu::packed]] Bucket {
    Word tags = 0;  // a byte for each place, 0 or with its high bit set; in the highest, how many have passed on
    Link head{};

    [[nodiscard]] Word vacant() const noexcept { return ~tags & kTaken; }
    // A borrow may add a neighbour above one that matches.
    [[nodiscard]] Word matching(std::uint32_t hash) const noexcept {
      const Word differences = tags ^ (tag_of(hash) * kOnes);
      return (differences - kOnes) & ~differences & kTaken;
    }
    [[nodiscard]] bool overflowed() const noexcept { return tags >= kOnePassed; }
    // A count that has reached 255 stays.
    [[nodiscard]] Word one_passed() const noexcept { return tags < kOnePassed * 0xff ? kOnePassed : 0; }
  };

  [[nodiscard]] static Word tag_of(std::uint32_t hash) noexcept { return hash >> 25U | 0x80U; }
  // The lowest bit of the first of some places.
  [[nodiscard]] static Word first_of(Word places) noexcept { return (places & -places) >> 7U; }

  [[nodiscard]] [[gnu::noinline]] bool may_have_passed(std::uint32_t hash) const noexcept {
    const std::size_t home = hash & mask_;
    for (std::size_t at = (home + 1) & mask_; at != home; at = (at + 1) & mask_) {
      if (buckets_[at].matching(hash) != 0) {
        return true;
      }
      if (!buckets_[at].overflowed()) {
        break;
      }
    }
    return false;
  }

  std::size_t mask_;
  std::vector<Bucket> buckets_;
  std::size_t size_ = 0;
};

}  // namespace peercore
