#pragma once

#include <vector>

#include "base/python_api.hpp"
#include "peercore/base/prefetch.hpp"
#include "peercore/registry/gossip.hpp"
#include "peercore/registry/registry.hpp"
#include "registry/registry_entry.hpp"
#include "registry/registry_values.hpp"

namespace peercore::bindings {

/// The registry's core with the Python objects of its entries: at most one for each, made when it is first asked for
/// and kept as long as the entry is.
///
///   A slot's object  Meaning                                             Next state
///   none             No caller has asked for the entry.                  escaped (`attach_object`)
///   escaped          A caller may hold it, and keeps the old content     watched (`watch_parts`),
///                    if the entry is replaced.                           unshared (`copy_if_referenced`)
///   watched          A caller may also hold its parts (see `sync`).      escaped (`sync_and_release`)
///   unshared         Only the table holds it, so a merge may reuse it.   escaped (`live_object_of`)
///
/// `detach_object` leads from every state to none.
///
/// Thread safety: the GIL. A query may run Python code, and that can change the table. So queries take two steps: slots
/// are collected, then objects are made for those that still hold the same entry.
class EntryTable {
 public:
  struct Options {
    registry::Config registry;
    registry::Gossip::Options gossip;
    NaiveTime naive = NaiveTime::as_utc;
    bool copy_on_read = false;
    bool emit_public_key = true;
  };
  using Slot = registry::Registry::Slot;
  /// An entry that a query selected. Its slot may hold another entry once Python code has run.
  struct Found {
    Slot slot;
    std::uint64_t order;
  };

  explicit EntryTable(Options options);
  EntryTable(const EntryTable&) = delete;
  EntryTable& operator=(const EntryTable&) = delete;
  ~EntryTable();

  [[nodiscard]] registry::Registry& core() noexcept { return registry_; }
  [[nodiscard]] registry::Gossip& gossip() noexcept { return gossip_; }
  [[nodiscard]] const Options& options() const noexcept { return options_; }

  /// kNone for an unknown id, and for anything that is no str.
  [[nodiscard]] Slot slot_of(PyObject* id) const;
  [[nodiscard]] bool still_there(const Found& found) const noexcept;
  /// The entry's own object. Null with a Python error set, or without one if the entry was removed meanwhile.
  [[nodiscard]] Ref live_object_of(Slot slot);
  /// The object that callers get: the entry's own, or a copy with `copy_on_read`.
  [[nodiscard]] Ref object_of(Slot slot);
  /// A new list with `object_of` each entry that is still stored; null with a Python error set.
  [[nodiscard]] PyObject* list_of_objects(const std::vector<Found>& found);

  // Changes. `now`: microseconds since the epoch. Null or false with a Python error set, unless noted.
  /// Whether the stored state changed. An invalid entry is counted and raises nothing.
  [[nodiscard]] bool merge(PyObject* object, std::int64_t now);
  /// Merges the entry that `reader` has read.
  registry::Registry::Merged merge_read(EntryReader& reader, std::int64_t now);
  /// `fields`: the first four fields. Returns the stored entry.
  [[nodiscard]] PyObject* register_local(std::array<PyObject*, kEntryFields> fields, std::int64_t now);
  [[nodiscard]] bool put(PyObject* id, PyObject* entry);
  void remove(Slot slot);
  struct Cleaned {
    std::size_t expired = 0;
    std::vector<Ref> replaced;  ///< the keys of `own_ids` under which another node's entry was removed
  };
  /// `own_ids`: a dict whose keys are the ids that this node has registered.
  [[nodiscard]] Cleaned cleanup(std::int64_t now, PyObject* own_ids);
  [[nodiscard]] bool set_field(EntryObject& entry, std::size_t field, PyObject* value);

  /// Copies to the core what callers have changed in place in "parts": capability lists and vector clocks. May run
  /// Python code, so call it before you collect slots. The changes above call it themselves where they need to.
  void sync();
  /// Syncs one stored entry.
  void sync(EntryObject& entry);
  /// Syncs the entry with this id, if there is one.
  void sync_id(PyObject* id);
  void watch_parts(EntryObject& entry);

  [[nodiscard]] int traverse(visitproc visit, void* arg) const;
  /// Detaches every object.
  void clear() noexcept;

  /// Starts loading an entry and its object.
  void prefetch_entry(Slot slot) const noexcept {
    prefetch(&registry_.entry(slot), sizeof(crdt::Entry));
    prefetch(object_at(slot), sizeof(EntryObject));
  }

 private:
  [[nodiscard]] bool is_watched(const EntryObject& entry) const noexcept {
    return entry.watch_index < watched_.size() && watched_[entry.watch_index] == &entry;
  }
  void unwatch_parts(const EntryObject& entry) noexcept;
  bool sync_and_release(EntryObject& entry);
  /// Borrowed. Null if the slot has no object, and for kNone.
  [[nodiscard]] PyObject* object_at(Slot slot) const noexcept {
    return slot < objects_.size() ? objects_[slot] : nullptr;
  }
  void attach_object(Slot slot, EntryObject& entry);
  [[nodiscard]] Ref detach_object(Slot slot, std::unique_ptr<crdt::Entry> content) noexcept;
  [[nodiscard]] std::unique_ptr<crdt::Entry> copy_of(Slot slot) const {
    return std::make_unique<crdt::Entry>(registry_.entry(slot).view());
  }
  [[nodiscard]] std::unique_ptr<crdt::Entry> copy_if_referenced(Slot slot);
  [[nodiscard]] std::vector<Ref> owned_elsewhere(PyObject* ids) const;
  void replace(Slot slot, crdt::EntryView view);
  [[nodiscard]] bool merge(PyObject* object, EntryReader& reader, std::int64_t now);
  [[nodiscard]] registry::Registry::Merged merge_at(Slot known, const KeyView& id, const crdt::EntryView& view,
                                                    std::int64_t now);
  [[nodiscard]] bool adopt(EntryObject* entry, const registry::Registry::Merged& merged);

  Options options_;
  registry::Registry registry_;
  registry::Gossip gossip_;
  std::int64_t last_silent_scan_ = 0;  ///< microseconds since the epoch
  EntryReader reader_;
  bool reader_in_use_ = false;
  std::vector<PyObject*> objects_;     ///< by slot, owned
  std::vector<std::uint8_t> escaped_;  ///< by slot: 0 if only the table has its object; saves merges a cache miss
  std::vector<EntryObject*> watched_;  ///< the entries whose parts were handed out
};

/// The table of a `peercore._core.EntryTable`; null for any other object.
[[nodiscard]] EntryTable* table_of(PyObject* object);

}  // namespace peercore::bindings
