#pragma once

#include "peercore/base/result.hpp"
#include "peercore/spaces/writer_log.hpp"

namespace peercore::spaces {

/// What a live write counts for in `DotStore::used_bytes`, beside its collection, key and value.
inline constexpr std::size_t kEntryOverheadBytes = 200;

/// Named collections of keys and values, as a delta-state CRDT without tombstones.
///
/// A write or a delete removes the dots that its writer sees at the key. Concurrent writes all stay, and a read returns
/// the one with the latest stamp. Not thread-safe; time is an argument. The caller verifies batches. Views that it
/// returns are valid until the next call that is not const.
class DotStore {
 public:
  /// Without a value it is a delete.
  struct Write {
    std::string_view key;
    std::optional<std::string_view> value;
  };

  /// Another copy's state of one writer. Of its batches, those that this copy has seen may be left out.
  struct Delta {
    std::string writer;
    Seq seen = 0;
    Edges live;
    std::vector<BatchPtr> batches;
  };

  /// Hears of each key at which another write is visible than before. The writer of a delete is empty in a `merge`.
  /// It may be null. It must not use the store.
  using Observer = std::function<void(std::string_view collection, const Write& write, std::string_view writer)>;

  /// `writer` must never have been used before.
  DotStore(std::string space, std::string writer, Signer signer);
  DotStore(const DotStore&) = delete;
  DotStore& operator=(const DotStore&) = delete;

  [[nodiscard]] std::optional<std::string_view> get(std::string_view collection, std::string_view key) const;
  [[nodiscard]] std::size_t size(std::string_view collection) const;
  /// The first `limit` keys, in the order of their bytes.
  [[nodiscard]] std::vector<std::string_view> keys(std::string_view collection, std::size_t limit) const;
  /// Those that have a key.
  [[nodiscard]] std::vector<std::string_view> collections() const;
  [[nodiscard]] std::size_t used_bytes() const noexcept { return bytes_; }
  /// The writer's entry in the version vector.
  [[nodiscard]] Seq seen(std::string_view writer) const;
  /// Equal on equal copies, and 0 on one that has seen nothing.
  [[nodiscard]] std::uint64_t fingerprint() const;

  /// Applies own writes to distinct keys, and returns the batches for `apply` of the other copies.
  /// Errc::invalid_argument for a write that no batch can hold.
  Result<std::vector<BatchPtr>> write(std::string_view collection, std::span<const Write> writes, std::int64_t now_ms);
  /// Applies a batch from `write`. False, and nothing changes, unless it is its writer's next and all dots that it
  /// removes have been seen. Errc::invalid_argument if it is pruned or its removal is malformed.
  Result<bool> apply(const BatchPtr& batch, std::int64_t now_ms, const Observer& observer);
  /// Joins another copy's state. This is commutative, associative and idempotent.
  void merge(std::span<const Delta> deltas, std::int64_t now_ms, const Observer& observer);
  /// Takes a batch from `take_rows` back. Those of one writer must come in order.
  void restore(const BatchPtr& batch, std::int64_t now_ms);

  /// In the order of the writers' ids.
  [[nodiscard]] std::vector<std::shared_ptr<WriterSnapshot>> snapshot();
  /// What has changed since the last call. It must be stored in one transaction.
  [[nodiscard]] std::vector<Row> take_rows();

 private:
  struct Dot {
    const WriterLog* log = nullptr;
    Seq seq = 0;

    [[nodiscard]] std::string_view value() const { return log->batch_of(seq).leaves_from(seq).front().value; }
    bool operator==(const Dot&) const = default;
  };

  struct Slot {
    std::vector<Dot> dots;
    bool is_touched = false;

    /// Without a log if there are no dots.
    [[nodiscard]] Dot winner() const;
  };

  using Slots = std::map<std::string, Slot, std::less<>>;
  using Collections = std::map<std::string, Slots, std::less<>>;

  struct Touched {
    Collections::iterator collection;
    Slots::iterator slot;
    Dot former_winner;
  };

  [[nodiscard]] const Slots& slots_of(std::string_view collection) const;
  [[nodiscard]] const Slot& slot_of(std::string_view collection, std::string_view key) const;
  std::vector<Leaf> take_leaves(std::string_view collection, std::span<const Write>& writes, Dots& replaced) const;
  void add(const BatchPtr& batch, std::int64_t now_ms);
  void remove(std::string_view writer, Seq first, Seq end);
  void remove(const Dots& dots);
  Slot& touch(const Leaf& leaf);
  void settle(std::string_view deleter, const Observer& observer);

  std::string space_;
  std::string writer_;
  Signer signer_;
  crdt::HybridClock clock_;
  std::map<std::string, WriterLog, std::less<>> logs_;
  Collections collections_;
  std::vector<Touched> touched_;  // empty between calls
  std::size_t bytes_ = 0;
};

}  // namespace peercore::spaces
