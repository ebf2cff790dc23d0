#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <utility>

#include "peercore/base/hash_index.hpp"

namespace peercore {

/// Values in the order of their arrival, which are also found by hash: what a window of recent ids is made of.
///
/// The entries lie in a ring and are numbered as they come. Each knows how far back the one before it in its bucket is,
/// as in the window of deflate: a chain ends where it leaves the ring, so none has to be repaired. The values hold
/// their own keys. Any entry may be erased; the gaps are closed when the ring is full, so memory follows what is kept
/// and not what has passed. With trivial values no part of the ring is touched before it is used. References to entries
/// last until the next `push`. Not thread-safe.
template <class Value>
class FifoTable {
 public:
  struct Entry {
    Value value;
    std::uint32_t hash;
    std::uint32_t link;  ///< twice the entries between this and the one before it in its bucket; and 1 if it is erased

    [[nodiscard]] bool erased() const noexcept { return (link & 1U) != 0; }
    [[nodiscard]] std::uint32_t distance() const noexcept { return link / 2 + 1; }
  };

  /// `first`: the number of the first entry. Numbers wrap around.
  explicit FifoTable(std::uint32_t first = 1) : ring_(new_ring(index_)), first_(first), next_(first) {}
  FifoTable(const FifoTable&) = delete;
  FifoTable& operator=(const FifoTable&) = delete;
  ~FifoTable() = default;

  [[nodiscard]] std::size_t size() const noexcept { return index_.size(); }
  [[nodiscard]] bool empty() const noexcept { return size() == 0; }
  /// Entries that there is memory for.
  [[nodiscard]] std::size_t capacity() const noexcept { return index_.capacity(); }
  /// The table must not be empty.
  [[nodiscard]] Entry& oldest() noexcept { return at(first_); }
  [[nodiscard]] Entry& newest() noexcept { return at(next_ - 1); }

  /// Starts loading what is needed to find, push or erase an entry of this hash.
  void prefetch(std::uint32_t hash) const noexcept { index_.prefetch(hash); }

  /// The newest entry of this hash for which `is_it(value)` holds, or null.
  template <class IsIt>
  [[nodiscard]] [[gnu::always_inline]] Entry* find(std::uint32_t hash, IsIt is_it) const {
    if (!index_.may_have(hash)) {
      return nullptr;
    }
    // A number that is left from an earlier round leads into another chain, which only costs a comparison.
    for (std::int64_t from_first = index_.head(hash) - first_; from_first >= 0 && from_first < next_ - first_;) {
      Entry& entry = at(first_ + static_cast<std::uint32_t>(from_first));
      if (entry.hash == hash && !entry.erased() && is_it(entry.value)) [[likely]] {
        return &entry;
      }
      from_first -= entry.distance();
    }
    return nullptr;
  }

  /// Adds the newest. When that throws nothing is added.
  [[gnu::always_inline]] void push(std::uint32_t hash, Value value) {
    if (next_ - first_ > mask_) [[unlikely]] {
      rebuild();
    }
    append(hash, std::move(value));
  }

  void erase(Entry& entry) noexcept {
    index_.erase(entry.hash);
    entry.link |= 1U;
    while (first_ != next_ && oldest().erased()) {
      ++first_;
    }
    while (first_ != next_ && newest().erased()) {  // its number is given again
      const Entry& last = at(--next_);
      index_.set_head(last.hash, next_ - last.distance());
    }
  }

  /// Calls `use(value)` for each, the oldest first.
  template <class Use>
  void each(const Use& use) const {
    for (std::uint32_t number = first_; number != next_; ++number) {
      if (const Entry& entry = at(number); !entry.erased()) {
        use(entry.value);
      }
    }
  }

 private:
  using Index = HashIndex<std::uint32_t>;
  using Ring = std::unique_ptr<Entry[]>;

  [[nodiscard]] static Ring new_ring(const Index& index) {
    return std::make_unique_for_overwrite<Entry[]>(index.capacity());
  }
  [[nodiscard]] Entry& at(std::uint32_t number) const noexcept { return ring_[number & mask_]; }

  [[gnu::always_inline]] void append(std::uint32_t hash, Value value) noexcept {
    const std::uint32_t number = next_++;
    at(number) = {std::move(value), hash, (number - index_.insert(hash, number) - 1) * 2};
  }

  [[gnu::noinline]] void rebuild() {
    Index index(index_.next_size());
    const Ring former = std::exchange(ring_, new_ring(index));
    index_ = std::move(index);
    const std::uint32_t former_mask = std::exchange(mask_, static_cast<std::uint32_t>(capacity() - 1));
    const std::uint32_t end = std::exchange(next_, 1);
    for (std::uint32_t number = std::exchange(first_, 1); number != end; ++number) {
      if (Entry& entry = former[number & former_mask]; !entry.erased()) {
        append(entry.hash, std::move(entry.value));
      }
    }
  }

  Index index_;
  Ring ring_;  // as many as the index has room for
  std::uint32_t mask_ = static_cast<std::uint32_t>(index_.capacity() - 1);
  std::uint32_t first_;  // neither it nor the last one is erased
  std::uint32_t next_;
};

}  // namespace peercore
