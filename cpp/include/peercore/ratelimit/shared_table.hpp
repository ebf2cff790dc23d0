#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>

#include "peercore/ratelimit/bucket_table.hpp"

namespace peercore::ratelimit {

/// Token buckets in a fixed block of memory that several processes map (docs/internals/formats/limiter_stores.md).
/// Decides and evicts as BucketTable does. A key is known by its 64-bit digest alone, so that any key takes the same
/// room.
///
/// Not thread-safe: the caller holds one lock around every call. A process may die at any instruction. An entry changes
/// only through a redo record, and everything else follows from the entries, so `repair` loses no bucket.
class SharedTable {
 public:
  using Slot = std::uint32_t;
  /// A hash of the key under `secret`. Never 0, which marks a free entry.
  using Digest = std::uint64_t;
  using Secret = std::array<std::uint64_t, 2>;
  /// Backs memory before its first use. When it fails, the table evicts instead of growing.
  using Reserve = bool (*)(std::span<std::byte>) noexcept;

  static constexpr std::size_t kMaxCapacity = std::size_t{1} << 30U;

  [[nodiscard]] static std::size_t bytes_for(std::size_t capacity) noexcept;
  /// Whether `memory` has no table yet: it is new, or its maker died.
  [[nodiscard]] static bool is_blank(std::span<const std::byte> memory) noexcept;
  /// Opens the table in `memory`, which is aligned to 64 bytes; a blank one is made, with `secret`. Refuses what is no
  /// table of this version. `counters` are this process's own, and must outlive the table.
  [[nodiscard]] static Result<SharedTable> open(std::span<std::byte> memory, const Secret& secret, Reserve reserve,
                                                const Rules& rules, Counters& counters);

  /// Completes an interrupted write, and rebuilds the index and the order of use.
  void repair();

  // As in BucketTable.
  [[nodiscard]] Decision check(Digest key, const BucketConfig& config, Seconds now, double cost) noexcept;
  [[nodiscard]] Result<Seconds> take(Digest key, const BucketConfig& config, Seconds now, double cost);
  void give_back(Digest key, const BucketConfig& config, double cost) noexcept;
  void refund(Digest key, const BucketConfig& config, double cost) noexcept;
  [[nodiscard]] std::optional<Bucket> peek(Digest key) const noexcept;
  void put(Digest key, Bucket bucket, const BucketConfig& config, Seconds now) noexcept;
  bool erase(Digest key) noexcept;
  void clear();
  std::optional<Slot> sweep(Slot from, std::uint32_t max_slots, Seconds now, Seconds idle) noexcept;

  // These need no lock.
  void prefetch(Digest key) const noexcept;
  [[nodiscard]] std::size_t size() const noexcept;
  [[nodiscard]] std::size_t capacity() const noexcept { return capacity_; }
  [[nodiscard]] std::size_t memory_bytes() const noexcept;
  [[nodiscard]] const Secret& secret() const noexcept;

  // What `eviction_victim` reads.
  [[nodiscard]] Slot least_recent() const noexcept;
  [[nodiscard]] Slot slot_end() const noexcept;
  [[nodiscard]] bool occupied(Slot slot) const noexcept;
  [[nodiscard]] Bucket value(Slot slot) const noexcept;

 private:
  struct StoredBucket;
  struct Header;
  struct Entry;

  SharedTable(std::span<std::byte> memory, Reserve reserve, const Rules& rules, Counters& counters) noexcept;

  [[nodiscard]] Decision acquire(Digest key, const BucketConfig& config, Seconds now, double cost) noexcept;
  [[nodiscard]] Slot& chain_of(Digest key) const noexcept;
  [[nodiscard]] Slot find(Digest key) const noexcept;
  [[nodiscard]] bool reserve_from(Slot slot) const noexcept;
  [[nodiscard]] Slot free_slot(Seconds now) noexcept;
  void store(Slot slot, Digest key, const Bucket& bucket, Seconds now) noexcept;
  void write(Slot slot, Digest key, const Bucket& bucket) noexcept;
  void redo() noexcept;
  void link(Slot slot) noexcept;
  void make_newest(Slot slot) noexcept;
  void leave_order(Slot slot) noexcept;
  void erase_slot(Slot slot) noexcept;

  Slot capacity_;
  Header* header_;
  Entry* entries_;
  Slot* chains_;
  Reserve reserve_;
  Rules rules_;
  Counters* counters_;
};

}  // namespace peercore::ratelimit
