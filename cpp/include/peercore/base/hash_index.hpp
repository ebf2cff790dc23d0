#pragma once

#include <array>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <utility>
#include <vector>

#include "peercore/base/prefetch.hpp"

namespace peercore {

/// Finds items by the hash of a key that they hold themselves. It has their addresses: somebody else owns them.
///
/// Made for tables in which most keys are looked for in vain and then added, as the ids of new messages are. Open
/// addressing in groups of seven, after Abseil's Swiss tables and Folly's F14: one word for each group has seven bits
/// of each item's hash, and counts the items that found the group full. That a key is absent mostly follows from this
/// word alone, and the words for 100,000 items fit in the processor's second cache. The addresses do not, so new ones
/// are written several at a time: the waits for their memory then overlap.
///
/// It does not grow: its owner, who knows the hashes, fills a larger one. Hashes have to be well mixed. Not
/// thread-safe, not even for reading.
template <class Item>
class HashIndex {
 public:
  /// Where an item is, for as long as it is there.
  using Place = std::uint32_t;

  /// With room for `least` items or more.
  explicit HashIndex(std::size_t least = 0)
      : mask_(std::bit_ceil((least + kLoad - 1) / kLoad) - 1),
        groups_(mask_ + 1),
        items_(std::make_unique_for_overwrite<Item*[]>(groups_.size() * kStride)) {}

  [[nodiscard]] std::size_t size() const noexcept { return size_; }
  [[nodiscard]] bool full() const noexcept { return size_ == (mask_ + 1) * kLoad; }
  /// How much room the next one should have. Small ones grow fourfold: that moves each item a third as often.
  [[nodiscard]] std::size_t next_size() const noexcept { return size_ * (size_ < kLarge ? 4 : 2); }

  /// Starts loading what is needed to find, insert or erase an item of this hash.
  void prefetch(std::uint32_t hash) const noexcept { peercore::prefetch(&groups_[hash & mask_]); }

  /// An item of this hash for which `is_it(item)` holds, or null.
  template <class IsIt>
  [[nodiscard]] [[gnu::always_inline]] Item* find(std::uint32_t hash, IsIt is_it) const {
    const Group home = groups_[hash & mask_];
    const Word found = home.matching(hash);
    if (found == 0 && home.tags < kOnePassed) {
      return nullptr;
    }
    if (found != 0 && unwritten_count_ == 0) {
      if (Item* const first = items_[first_of(hash & mask_, found)]; is_it(*first)) [[likely]] {
        return first;
      }
    }
    return search(hash, is_it);
  }

  /// Only while it is not `full`.
  [[gnu::always_inline]] Place insert(std::uint32_t hash, Item& item) noexcept {
    std::size_t at = hash & mask_;
    for (; groups_[at].vacant() == 0; at = (at + 1) & mask_) {
      groups_[at].tags += groups_[at].one_passed();
    }
    const Place place = first_of(at, groups_[at].vacant());
    groups_[at].tags |= tag_of(hash) << shift_of(place);
    ++size_;
    unwritten_[unwritten_count_++] = {place, &item};
    if (unwritten_count_ == unwritten_.size()) {
      write();
    }
    return place;
  }

  /// `hash`: what the item in this place was inserted with.
  void erase(std::uint32_t hash, Place place) noexcept {
    std::size_t at = hash & mask_;
    for (; at != place / kStride; at = (at + 1) & mask_) {
      groups_[at].tags -= groups_[at].one_passed();
    }
    groups_[at].tags &= ~(Word{0xff} << shift_of(place));
    --size_;
  }

  /// Calls `use(item)` for each, in no order.
  template <class Use>
  void each(const Use& use) const {
    for (std::size_t at = 0; at <= mask_; ++at) {
      for (Word taken = groups_[at].tags & kTaken; taken != 0; taken &= taken - 1) {
        use(item_at(first_of(at, taken)));
      }
    }
  }

 private:
  using Word = std::uint64_t;

  static constexpr std::size_t kStride = sizeof(Word);
  static constexpr std::size_t kLoad = 4;  // on average at most; one group in twenty overflows then
  static constexpr std::size_t kLarge = std::size_t{1} << 16U;
  static constexpr Word kOnes = 0x0001010101010101U;
  static constexpr Word kTaken = kOnes * 0x80;
  static constexpr Word kOnePassed = Word{1} << 56U;

  // Sets of places are words with the high bits of their tags.
  struct Group {
    Word tags = 0;  // a byte for each place, 0 or with its high bit set; in the highest, how many have passed on

    [[nodiscard]] Word vacant() const noexcept { return ~tags & kTaken; }
    // A borrow may add a neighbour, but never a vacant place.
    [[nodiscard]] Word matching(std::uint32_t hash) const noexcept {
      const Word differences = tags ^ (tag_of(hash) * kOnes);
      return (differences - kOnes) & ~differences & kTaken;
    }
    // A count that has reached 255 stays.
    [[nodiscard]] Word one_passed() const noexcept { return tags < kOnePassed * 0xff ? kOnePassed : 0; }
  };

  [[nodiscard]] static Word tag_of(std::uint32_t hash) noexcept { return hash >> 25U | 0x80U; }
  [[nodiscard]] static std::size_t shift_of(Place place) noexcept { return place % kStride * 8; }
  [[nodiscard]] static Place first_of(std::size_t group, Word places) noexcept {
    return static_cast<Place>(group * kStride) + static_cast<Place>(std::countr_zero(places)) / 8;
  }

  template <class IsIt>
  [[nodiscard]] [[gnu::noinline]] Item* search(std::uint32_t hash, IsIt is_it) const {
    const std::size_t home = hash & mask_;
    std::size_t at = home;
    do {
      const Group group = groups_[at];
      for (Word found = group.matching(hash); found != 0; found &= found - 1) {
        if (Item& item = item_at(first_of(at, found)); is_it(item)) {
          return &item;
        }
      }
      if (group.tags < kOnePassed) {
        break;
      }
      at = (at + 1) & mask_;
    } while (at != home);
    return nullptr;
  }

  [[nodiscard]] Item& item_at(Place place) const noexcept {
    if (unwritten_count_ > 0) {
      write();
    }
    return *items_[place];
  }

  [[gnu::noinline]] void write() const noexcept {
    for (const auto& [place, item] : std::span(unwritten_).first(std::exchange(unwritten_count_, 0))) {
      items_[place] = item;
    }
  }

  std::size_t mask_;
  std::vector<Group> groups_;
  std::unique_ptr<Item*[]> items_;  // by place
  std::size_t size_ = 0;
  mutable std::size_t unwritten_count_ = 0;
  std::array<std::pair<Place, Item*>, 32> unwritten_;
};

}  // namespace peercore
