#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "peercore/base/key_table.hpp"
#include "peercore/base/limits.hpp"
#include "peercore/ratelimit/token_bucket.hpp"

namespace peercore::ratelimit {

/// The outcome of one request. `bucket` is a copy, so later changes to the table do not affect it.
struct Decision {
  bool admitted = false;
  Bucket bucket;
};

struct Counters {
  std::uint64_t allowed = 0;
  std::uint64_t denied = 0;
  /// Idle buckets removed by `sweep`.
  std::uint64_t cleaned = 0;
  /// Buckets removed because the table was at its bound.
  std::uint64_t evicted = 0;
};

/// Token buckets by key, bounded. Time comes in as an argument.
///
/// Not thread-safe; the binding calls it under the GIL and does not release it meanwhile.
/// Differences from v1.2: the table is bounded without a cleanup task, uses the caller's monotonic clock, and drops a
/// bucket only when it is full again or the bound leaves no choice.
///
/// Eviction is O(1): a bucket that is full again goes first, looked for at the least recently used end and among
/// `kEvictionProbe` entries under a hand that circles the table (so exactly in tables up to that size); when none of
/// them is full, the least recently used one goes.
class BucketTable {
 public:
  using Slot = KeyTable<Bucket>::Slot;

  static constexpr std::uint32_t kEvictionProbe = 64;

  BucketTable(const Limits& limits, const Rules& rules) : limits_(limits), rules_(rules) {}

  /// Checks one request of `cost` tokens. Fails with `key_too_long` or `table_full`, and then nothing has changed.
  /// Precondition: cost >= 1.
  [[nodiscard]] Result<Decision> check(const KeyView& key, const BucketConfig& config, Seconds now, double cost);

  /// `check` for callers that need only yes or no.
  [[nodiscard]] Result<bool> admit(const KeyView& key, const BucketConfig& config, Seconds now, double cost);

  /// Tries to decide by a clock that may lag. `now` must not be later than the true time; it may be earlier, usually by
  /// less than `lag`. Decides only for a known key, and only if the decision is the same at every time from `now` to
  /// `now + lag`: admitted with the same whole number of tokens left, or refused with the same wait in tenths and in
  /// seconds, in the same window. Otherwise it does nothing, and the caller comes back with an exact time.
  [[nodiscard]] std::optional<Decision> check_early(const KeyView& key, const BucketConfig& config, Seconds now,
                                                    Seconds lag, double cost) noexcept;
  /// The same for callers that need only yes or no: true, or not known yet.
  [[nodiscard]] bool admit_early(const KeyView& key, const BucketConfig& config, Seconds now, double cost) noexcept;

  /// Starts loading what a check of this hash will read first.
  void prefetch(std::uint64_t hash) const noexcept { table_.prefetch(hash); }

  /// For callers that wait: takes `cost` tokens and returns 0, or takes nothing and returns how long until they are
  /// there. Having to wait counts neither as allowed nor as denied.
  [[nodiscard]] Result<Seconds> take(const KeyView& key, const BucketConfig& config, Seconds now, double cost);

  /// Undoes a `take` whose caller no longer wants it: the tokens return, as far as the bucket holds them.
  void give_back(const KeyView& key, const BucketConfig& config, double cost) noexcept;

  /// Credits tokens that a request did not use. The request still counts as allowed. Ignores an unknown key.
  void refund(const KeyView& key, const BucketConfig& config, double cost) noexcept;

  /// The bucket's state as last written (not refilled), if the key is known.
  [[nodiscard]] std::optional<Bucket> peek(const KeyView& key) const noexcept;
  /// Writes a bucket, creating it if needed; `full_at` is computed here.
  [[nodiscard]] Result<bool> put(const KeyView& key, Bucket bucket, const BucketConfig& config, Seconds now);
  bool erase(const KeyView& key);
  void clear();

  /// Removes buckets idle for more than `idle` that are full again, looking at no more than `max_slots` slots from
  /// `from` on. Returns the slot to go on from, or nothing when the end was reached.
  std::optional<Slot> sweep(Slot from, std::uint32_t max_slots, Seconds now, Seconds idle);

  [[nodiscard]] std::vector<KeyView> keys() const;
  [[nodiscard]] std::size_t size() const noexcept { return table_.size(); }
  [[nodiscard]] std::size_t text_page_bytes() const noexcept { return table_.text_page_bytes(); }
  [[nodiscard]] std::size_t memory_bytes() const noexcept { return table_.memory_bytes(); }
  [[nodiscard]] const Counters& counters() const noexcept { return counters_; }
  [[nodiscard]] Counters& counters() noexcept { return counters_; }
  [[nodiscard]] const Rules& rules() const noexcept { return rules_; }
  [[nodiscard]] const Limits& limits() const noexcept { return limits_; }

  /// Called with every key that leaves the table, while its view is still valid. For callers that hold something per
  /// key.
  using OnErase = void (*)(void* context, const KeyView& key);
  void on_erase(OnErase callback, void* context) noexcept {
    on_erase_ = callback;
    on_erase_context_ = context;
  }

 private:
  [[nodiscard]] Result<Slot> slot_for(const KeyView& key, const BucketConfig& config, Seconds now);
  [[nodiscard]] Result<Slot> add(const KeyView& key, const BucketConfig& config, Seconds now);
  [[nodiscard]] bool acquire(Slot slot, const BucketConfig& config, Seconds now, double cost) noexcept;
  void erase_slot(Slot slot);

  KeyTable<Bucket> table_;
  Limits limits_;
  Rules rules_;
  Counters counters_;
  Slot hand_ = 0;
  OnErase on_erase_ = nullptr;
  void* on_erase_context_ = nullptr;
};

/// The slot to evict from a table that is not empty, as BucketTable describes it. Moves `hand` on.
template <class Table>
[[nodiscard]] std::uint32_t eviction_victim(const Table& table, std::uint32_t& hand, Seconds now) noexcept {
  const std::uint32_t oldest = table.least_recent();
  if (now >= table.value(oldest).full_at) {
    return oldest;
  }
  const std::uint32_t end = table.slot_end();
  for (std::uint32_t probed = 0; probed < std::min(BucketTable::kEvictionProbe, end); ++probed) {
    hand = hand + 1 < end ? hand + 1 : 0;
    if (table.occupied(hand) && now >= table.value(hand).full_at) {
      return hand;
    }
  }
  return oldest;
}

/// `BucketTable::sweep` for any table: calls `erase(slot)` for each bucket that is idle and full.
template <class Table, class Erase>
std::optional<std::uint32_t> sweep_slots(const Table& table, std::uint32_t from, std::uint32_t max_slots, Seconds now,
                                         Seconds idle, Erase erase) {
  const std::uint32_t end = table.slot_end();
  const std::uint32_t stop = end - std::min(from, end) > max_slots ? from + max_slots : end;
  for (std::uint32_t slot = from; slot < stop; ++slot) {
    if (table.occupied(slot) && now - table.value(slot).last_update > idle && now >= table.value(slot).full_at) {
      erase(slot);
    }
  }
  return stop < end ? std::optional(stop) : std::nullopt;
}

}  // namespace peercore::ratelimit
