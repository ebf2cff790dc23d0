#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <utility>

#include "peercore/base/hash_index.hpp"

namespace peercore {

/// Values in the order of their arrival, which are also found by hash: what a window of recent ids is made of.
///
/// The values hold their own keys. Any entry may be erased; the gaps are closed when they are as many as the entries,
/// so memory follows what is kept and not what has passed. References to entries last until the next `push`. Not
/// thread-safe.
template <class Value>
class FifoTable {
 public:
  struct Entry {
    Value value;
    std::uint32_t hash;
    std::uint32_t place;  ///< in the index

    [[nodiscard]] bool erased() const noexcept { return place == kNowhere; }
  };

  FifoTable() = default;
  FifoTable(const FifoTable&) = delete;
  FifoTable& operator=(const FifoTable&) = delete;
  ~FifoTable() = default;

  [[nodiscard]] std::size_t size() const noexcept { return index_.size(); }
  [[nodiscard]] bool empty() const noexcept { return size() == 0; }
  /// Entries and the gaps between them.
  [[nodiscard]] std::size_t extent() const noexcept { return entries_.size(); }
  /// Neither of an empty table.
  [[nodiscard]] Entry& oldest() noexcept { return entries_.front(); }
  [[nodiscard]] Entry& newest() noexcept { return entries_.back(); }

  /// Starts loading what is needed to find, push or erase an entry of this hash.
  void prefetch(std::uint32_t hash) const noexcept { index_.prefetch(hash); }

  /// The entry of this hash for which `is_it(entry)` holds, or null.
  template <class IsIt>
  [[nodiscard]] [[gnu::always_inline]] Entry* find(std::uint32_t hash, IsIt is_it) const {
    return index_.find(hash, is_it);
  }

  /// Adds the newest. When that throws nothing is added.
  [[gnu::always_inline]] void push(std::uint32_t hash, Value value) {
    if (index_.full() || gaps_ > size() + kFewGaps) [[unlikely]] {
      rebuild();
    }
    Entry& entry = entries_.emplace_back(Entry{std::move(value), hash, kNowhere});
    entry.place = index_.insert(hash, entry);
  }

  void erase(Entry& entry) noexcept {
    index_.erase(entry.hash, std::exchange(entry.place, kNowhere));
    ++gaps_;
    for (; gaps_ > 0 && entries_.front().erased(); --gaps_) {
      entries_.pop_front();
    }
    for (; gaps_ > 0 && entries_.back().erased(); --gaps_) {
      entries_.pop_back();
    }
  }

  /// Calls `use(value)` for each, the oldest first.
  template <class Use>
  void each(const Use& use) const {
    for (const Entry& entry : entries_) {
      if (!entry.erased()) {
        use(entry.value);
      }
    }
  }

 private:
  static constexpr std::size_t kFewGaps = 64;
  static constexpr std::uint32_t kNowhere = UINT32_MAX;

  [[gnu::noinline]] void rebuild() {
    index_ = HashIndex<Entry>(index_.next_size());
    if (std::exchange(gaps_, 0) > 0) {
      std::erase_if(entries_, [](const Entry& entry) { return entry.erased(); });
    }
    for (Entry& entry : entries_) {
      entry.place = index_.insert(entry.hash, entry);
    }
  }

  std::deque<Entry> entries_;  // none at either end is erased
  HashIndex<Entry> index_;
  std::size_t gaps_ = 0;  // erased ones among them
};

}  // namespace peercore
