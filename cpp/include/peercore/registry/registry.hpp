#pragma once

#include <algorithm>
#include <array>
#include <cstdint>
#include <functional>
#include <limits>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "peercore/base/key_table.hpp"
#include "peercore/base/saturating.hpp"
#include "peercore/crdt/join.hpp"
#include "peercore/registry/capability_index.hpp"
#include "peercore/registry/config.hpp"
#include "peercore/registry/expiry_heap.hpp"
#include "peercore/registry/node_clock.hpp"
#include "peercore/registry/ordered_slots.hpp"
#include "peercore/registry/sketch.hpp"

namespace peercore::registry {

/// The replicated table of one node: entries by id, by capability and by time, and the node's own stamps.
///
/// Every query is served from an index, so its cost depends on the result and not on the size of the table. All changes
/// pass through `merge`, `replace`, `set_last_heartbeat`, `set_version` and `erase`, which maintain the indexes.
///
/// Thread safety: none; the caller holds a lock (the bindings: the GIL). Ownership: entries are the registry's; a slot
/// names an entry until it is erased. Time: `now_us` in microseconds since the Unix epoch, wall clock, passed in; it
/// may step back.
///
/// The vector clock of an own entry is this node's counter joined with the clock of the entry that it takes the place
/// of: causality per entity. What the node knows of all nodes' counters, v1.2's `_vector_clock`, is `vector_clock()`
/// alone; in every entry it would grow each with the number of nodes. Under MergePolicy::v1_2 nothing is taken into it,
/// as in v1.2, and entries carry it.
class Registry {
 public:
  using Slot = std::uint32_t;
  static constexpr Slot kNone = 0xFFFFFFFF;

  /// `config` has passed its `validate`.
  explicit Registry(Config config);

  // ---- queries

  /// An id with the hash that the caller's language keeps for it: equal texts have equal hashes, well mixed.
  [[nodiscard]] Slot find(const KeyView& id) const noexcept;
  /// Start loading what `find` reads for an id with this hash: the index, and (which waits for the index) the entry.
  void prefetch_index(std::uint64_t id_hash) const noexcept { table_.prefetch_index(id_hash); }
  void prefetch(std::uint64_t id_hash) const noexcept { static_cast<void>(table_.prefetch(id_hash, true)); }
  [[nodiscard]] const crdt::Entry& entry(Slot slot) const noexcept { return table_.value(slot).entry; }
  [[nodiscard]] std::uint64_t order(Slot slot) const noexcept { return table_.value(slot).order; }
  [[nodiscard]] bool is_own(Slot slot) const noexcept { return table_.value(slot).own; }
  [[nodiscard]] std::size_t size() const noexcept { return table_.size(); }

  /// In the order of insertion; items with OrderedSlots::kErased among them are to be skipped.
  [[nodiscard]] const OrderedSlots& slots() const noexcept { return order_; }
  /// The same, of the entries with this capability; nothing when there are none. Expired ones and tombstones included.
  [[nodiscard]] const OrderedSlots* with_capability(std::string_view capability) const noexcept {
    return capabilities_.find(capability);
  }
  /// Older than `expire_after_us` by its last heartbeat. A tombstone never is.
  [[nodiscard]] bool is_expired(Slot slot, std::int64_t now_us) const noexcept {
    return entry(slot).status() == crdt::Status::active && due_us(entry(slot)) < now_us;
  }
  /// A tombstone whose time is over: `cleanup_expired` removes it.
  [[nodiscard]] bool is_over(Slot slot, std::int64_t now_us) const noexcept {
    return entry(slot).status() == crdt::Status::tombstone && due_us(entry(slot)) < now_us;
  }
  /// In the sketch, and in what is sent: neither expired nor over. Otherwise such a tombstone would keep coming back
  /// from nodes that have not cleaned up yet.
  [[nodiscard]] bool is_shared(Slot slot, std::int64_t now_us) const noexcept { return due_us(entry(slot)) >= now_us; }
  /// In query results: not expired, and no tombstone unless those are shown.
  [[nodiscard]] bool is_visible(Slot slot, std::int64_t now_us) const noexcept {
    return !is_expired(slot, now_us) && (config_.show_tombstones || entry(slot).status() == crdt::Status::active);
  }

  struct Stats {
    std::size_t total = 0;  ///< tombstones left out unless they are shown
    std::size_t local = 0;  ///< with this node's id
    std::size_t expired = 0;
    std::size_t tombstones = 0;
  };
  [[nodiscard]] Stats stats(std::int64_t now_us) const;

  // ---- changing

  enum class Change : std::uint8_t { none, added, changed, refused };
  struct Merged {
    Change change = Change::none;
    Refusal refusal = Refusal::none;
    bool replaced = false;  ///< `changed`: the other entry was taken whole, nothing of the old one is left
    Slot slot = kNone;      ///< of the entry that holds now; kNone when refused
  };
  /// Takes in an entry that arrived: bounds, drift, then the winner rule; merges its HLC and its clock into this
  /// node's, and own counters from copies of own entries. `id` has the hash for `entry.entity_id`. Counts what it
  /// refuses; that changes nothing else. Under MergePolicy::v1_2 `changed` means that the entry was picked, be it
  /// equal. What arrived before the wall clock was set back, and would be refused now, loses to whatever is not.
  ///
  /// What this node registered or unregistered since it started is not displaced by a copy of an earlier registration
  /// of its own, which may have the larger stamp after a restart without memory: the node's state is stamped anew,
  /// after the copy, as if it had just been made. `changed`, not `replaced`. With `restart_safe` off the copy wins.
  /// Once that holds for a copy of a later registration too: the clock before the restart may have been ahead. A living
  /// agent of this node is stamped anew in the same way when another node's tombstone is of a registration that it has
  /// replaced.
  Merged merge(const KeyView& id, const crdt::EntryView& entry, std::int64_t now_us) {
    return merge(find(id), id, entry, now_us);
  }
  /// The same with `slot` = `find(id)`. `entry` must not point into the registry.
  Merged merge(Slot slot, const KeyView& id, const crdt::EntryView& entry, std::int64_t now_us);

  /// `merge` for a copy of the stored entry that has this heartbeat and version.
  Merged merge_heartbeat(Slot slot, ZonedTime last_heartbeat, std::int64_t version, std::int64_t now_us);

  /// A new state of an entity from this node: stamped so that it wins over the stored one,
  /// be that stamped in the future. Only MergePolicy::v1_2 may keep the stored one: Change::none. The slot is of
  /// what holds afterwards. `public_key` and signature as in `entry`; stamps, times, node, version and status in
  /// `entry` are ignored. What exceeds `Limits` of one entry is refused and not counted; those of the registry do not
  /// apply.
  Merged register_local(const KeyView& id, const crdt::EntryView& entry, std::int64_t now_us);
  /// Puts a tombstone in the place of an own entry. False: unknown, not this node's, or one already. A signed
  /// entry's version and signature stay, as with `heartbeat`. The stamp is later than the entry's, but up to
  /// `expire_after_us` in the past; `last_heartbeat` is the time of the removal.
  bool unregister_local(const KeyView& id, std::int64_t now_us);
  /// False: unknown, a tombstone, or another node's. An unsigned entry's version grows by one; a signed one's
  /// does not, because it is signed. The heartbeat does not go back, unless the old one is further ahead than
  /// others accept.
  bool heartbeat(const KeyView& id, std::int64_t now_us);

  /// Stores an entry as it is, in the place of one with its id or behind all others: `_entries[id] = entry`. No bounds.
  /// kNone: an id of more than TextPool::kMaxText bytes, or a table that is full.
  Slot put(const KeyView& id, const crdt::EntryView& entry);
  /// Gives an entry another content, its place kept. The id stays.
  void replace(Slot slot, const crdt::EntryView& entry);
  void set_last_heartbeat(Slot slot, ZonedTime time);
  void set_version(Slot slot, std::int64_t version);
  /// Takes an entry out.
  crdt::Entry erase(Slot slot);

  /// Removes expired entries (others' and, unless they are kept, own ones) and tombstones whose time is over, in the
  /// order in which their times passed. Calls `removed` before each goes; it must not change the registry.
  struct Cleaned {
    std::size_t expired = 0;
    std::size_t tombstones = 0;
  };
  Cleaned cleanup_expired(std::int64_t now_us, const std::function<void(Slot)>& removed = {});

  // ---- what replicas compare

  /// The fingerprint of an entry's state; computed when it is first asked for after a change.
  [[nodiscard]] std::uint64_t fingerprint(Slot slot);
  /// The fingerprint that the entry would have if its heartbeat and version were zero. Heartbeats do not change it.
  [[nodiscard]] std::uint64_t static_fingerprint(Slot slot);
  /// Whether `merge` has stamped this own entry anew since the last call. A peer that asks for it in the same exchange
  /// still has the old fingerprint.
  [[nodiscard]] bool take_restamped(Slot slot) noexcept {
    const bool restamped = table_.value(slot).restamped;
    table_.value(slot).restamped = false;
    return restamped;
  }
  /// The sketch of all entries that are shared, kept up to date from call to call. `level` is below Sketch::kLevels.
  [[nodiscard]] const Sketch& sketch(std::size_t level, std::int64_t now_us);

  // ---- stamps of this node

  [[nodiscard]] crdt::HybridClock& clock() noexcept { return clock_; }
  [[nodiscard]] std::int64_t local_version() const noexcept { return local_version_; }
  void set_local_version(std::int64_t version) noexcept { local_version_ = version; }
  /// This node's component of the vector clock, and the merged others (bytes of a crdt::ClockView).
  [[nodiscard]] const std::string& vector_clock() const { return node_clock_.bytes(); }
  void set_vector_clock(std::string_view bytes) { node_clock_.assign(bytes); }

  [[nodiscard]] const Config& config() const noexcept { return config_; }
  void count_refusal(Refusal refusal, std::uint64_t times = 1) noexcept {
    refused_[static_cast<std::size_t>(refusal)] += times;
  }
  [[nodiscard]] std::uint64_t refused(Refusal refusal) const noexcept {
    return refused_[static_cast<std::size_t>(refusal)];
  }
  /// Grows with every change of any entry.
  [[nodiscard]] std::uint64_t revision() const noexcept { return revision_; }
  /// Grows when an entry is added or removed, changes its name, endpoint or capabilities, or gets an earlier heartbeat.
  /// Other heartbeats leave it alone, also those that repeat a whole registration.
  [[nodiscard]] std::uint64_t listing_changes() const noexcept { return listing_changes_; }
  /// How the result of a query for a capability can change while `listing_changes` does not.
  struct Outlook {
    std::int64_t first_expiry_us = std::numeric_limits<std::int64_t>::max();  ///< of the entries that it has
    bool may_revive = false;  ///< an entry has expired, and a heartbeat would bring it back
  };
  [[nodiscard]] Outlook outlook(std::string_view capability, std::int64_t now_us) const noexcept;
  /// The registry's revision as of the last change of this entry: no two contents have the same.
  [[nodiscard]] std::uint64_t revision(Slot slot) const noexcept { return table_.value(slot).revision; }
  [[nodiscard]] bool occupied(Slot slot) const noexcept { return table_.occupied(slot); }
  [[nodiscard]] KeyView key(Slot slot) const noexcept { return table_.key(slot); }
  [[nodiscard]] std::size_t memory_bytes() const noexcept;

 private:
  struct alignas(64) Record {  // to be in no more cache lines than it has to be
    crdt::Entry entry;
    std::uint64_t order = 0;
    std::uint64_t lapse = 0;        ///< its number in lapsed_; 0: its time has not come
    std::int64_t alarm_us = 0;      ///< time of its item in the heap: at or before when it is due
    std::uint64_t fingerprint = 0;  ///< 0: to be computed
    std::uint64_t revision = 0;     ///< of the registry when it was last changed
    bool in_sketch = false;
    bool dirty = false;          ///< in dirty_
    bool own = false;            ///< with this node's id
    bool made_here : 1 = false;  ///< registered or unregistered since this node started
    bool defended : 1 = false;   ///< against a copy of what seemed to be from before a restart
    bool restamped : 1 = false;  ///< see take_restamped
    bool rewound : 1 = false;    ///< its stamp, when the clock was set back; no copy with the old one has come since
  };

  // When it expires, or its time as a tombstone is over: the last moment at which neither has happened.
  [[nodiscard]] std::int64_t due_us(const crdt::Entry& entry) const noexcept {
    if (entry.status() == crdt::Status::active) {
      return saturating_add(entry.last_heartbeat_us(), config_.expire_after_us);
    }
    const std::int64_t stamp_us = saturating_multiply(entry.hlc().ms, 1000);
    const std::int64_t removed_us =
        std::clamp(entry.last_heartbeat_us(), stamp_us, saturating_add(stamp_us, backdating_us()));
    return saturating_add(removed_us, config_.tombstone_ttl_us);
  }
  // How far a tombstone's stamp may lie before the removal. Releases up to 0.5.9 count its lifetime from the stamp, so
  // most of that has to remain.
  [[nodiscard]] std::int64_t backdating_us() const noexcept {
    return std::min(config_.expire_after_us, config_.tombstone_ttl_us / 4);
  }
  [[nodiscard]] bool indexed(crdt::Status status) const noexcept {
    return config_.show_tombstones || status == crdt::Status::active;
  }

  // registry.cpp: the table and its indexes
  Slot add(const KeyView& id, crdt::Entry entry);
  void overwrite(Slot slot, const crdt::EntryView& entry);
  void reindex(Slot slot, const crdt::EntryView& after);
  void touch(Slot slot);
  void forget_static_fingerprint(Slot slot) noexcept;
  void rearm(Slot slot);
  void arm(Slot slot);
  void leave_sketch(Record& record) noexcept;

  // registry_merge.cpp: rules
  [[nodiscard]] Refusal refusal_of(const crdt::EntryView& entry, std::int64_t now_us) const noexcept;
  [[nodiscard]] bool is_ahead(const crdt::Hlc& stamp, std::int64_t now_us) const noexcept;
  [[nodiscard]] bool is_ahead(std::int64_t time_us, std::int64_t now_us) const noexcept;
  [[nodiscard]] bool has_room(Slot slot, const crdt::EntryView& entry) const noexcept;
  [[nodiscard]] crdt::Winner pick_winner(Slot slot, const crdt::EntryView& entry, std::int64_t now_us) const;
  bool join_equal_keys(Slot slot, const crdt::EntryView& theirs);
  void merge_stamps(const crdt::EntryView& entry, std::int64_t now_us);
  [[nodiscard]] bool is_from_before_restart(Slot slot, const crdt::EntryView& entry) const noexcept;
  [[nodiscard]] bool needs_new_stamps(Slot slot, const crdt::EntryView& entry, crdt::Winner winner,
                                      std::int64_t now_us) const;
  void follow_clock_back(std::int64_t now_us);
  void restamp(Slot slot, crdt::EntryView state, std::int64_t now_us);
  [[nodiscard]] std::int64_t next_version(Slot slot);
  [[nodiscard]] crdt::Hlc next_hlc(Slot slot, std::int64_t now_us);
  [[nodiscard]] std::string next_clock(Slot slot);

  // registry_upkeep.cpp: expiry and the sketch
  void expire(std::int64_t now_us);
  void lapse(Slot slot);
  void revive_later_than(std::int64_t now_us);
  void enter_sketch(Slot slot);
  void build_sketches();

  Config config_;
  KeyTable<Record> table_;
  OrderedSlots order_;
  CapabilityIndex capabilities_;
  ExpiryHeap expiry_;
  OrderedSlots lapsed_;  ///< by the number of their lapse: those whose time has come; they have no item in the heap
  std::int64_t expired_until_us_ = std::numeric_limits<std::int64_t>::min();
  std::vector<Sketch> sketches_;  ///< of each level; none until one is asked for
  std::vector<Slot> dirty_;       ///< to be entered into the sketches
  /// By slot; 0: to be computed. In a Record, it would take one more cache line.
  std::vector<std::uint64_t> static_fingerprints_;
  crdt::HybridClock clock_;
  NodeClock node_clock_;
  std::int64_t local_version_ = 0;
  std::uint64_t next_order_ = 1;
  std::uint64_t next_lapse_ = 1;
  std::uint64_t revision_ = 0;
  std::uint64_t listing_changes_ = 0;
  std::size_t entry_bytes_ = 0;
  std::array<std::uint64_t, kRefusals> refused_{};
};

}  // namespace peercore::registry
