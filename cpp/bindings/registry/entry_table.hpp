#pragma once

#include <optional>
#include <string>
#include <vector>

#include "base/python_api.hpp"
#include "peercore/registry/gossip.hpp"
#include "peercore/registry/registry.hpp"
#include "registry/entry_wire.hpp"
#include "registry/registry_entry.hpp"
#include "registry/registry_values.hpp"

namespace peercore::bindings {

/// The registry's core with the Python objects of its entries: at most one for each, made when it is first asked for
/// and kept as long as the entry is.
///
/// Thread safety: the GIL. Whatever allocates Python objects can run Python code (a finalizer, on CPython up to 3.11),
/// and that can change the table. So answers are made in two steps: slots are collected, then objects are made for
/// those that still hold the same entry.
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

  explicit EntryTable(Options options);
  EntryTable(const EntryTable&) = delete;
  EntryTable& operator=(const EntryTable&) = delete;
  ~EntryTable();

  [[nodiscard]] registry::Registry& core() noexcept { return registry_; }
  [[nodiscard]] registry::Gossip& gossip() noexcept { return gossip_; }
  [[nodiscard]] const Options& options() const noexcept { return options_; }

  // Answers: new references, or null with a Python error set. `now`: microseconds since the epoch.
  [[nodiscard]] PyObject* get(PyObject* id, std::int64_t now);
  [[nodiscard]] PyObject* find(PyObject* capability, std::int64_t now);
  [[nodiscard]] PyObject* all(std::int64_t now);
  [[nodiscard]] PyObject* since(PyObject* versions, std::int64_t now);
  [[nodiscard]] PyObject* digest(std::int64_t now);
  [[nodiscard]] PyObject* ids();
  [[nodiscard]] PyObject* stored(PyObject* id);  ///< whatever state it is in; null without error: unknown
  [[nodiscard]] PyObject* live(PyObject* id);    ///< the same, no copy even with `copy_on_read`
  [[nodiscard]] PyObject* wire_of(const std::vector<Slot>& slots);
  [[nodiscard]] PyObject* on_gossip(PyObject* from, PyObject* message, std::int64_t now);
  [[nodiscard]] PyObject* messages(const std::vector<registry::Gossip::Effect>& effects, std::int64_t now);

  // Changes.
  /// 1 changed, 0 not, -1 with a Python error set.
  [[nodiscard]] int merge(PyObject* entry, std::int64_t now);
  [[nodiscard]] PyObject* register_local(PyObject* values,
                                         std::int64_t now);  ///< tuple: the first four fields, signature, key
  [[nodiscard]] bool put(PyObject* id, PyObject* entry);
  [[nodiscard]] bool remove(const KeyView& id);
  [[nodiscard]] std::size_t cleanup(std::int64_t now);
  /// A field of a stored entry; false with a Python error set.
  [[nodiscard]] bool set_field(EntryObject& entry, std::size_t field, PyObject* value);

  /// Takes over what was changed in lists and vector clocks that were handed out.
  void sync();
  /// The same for one stored entry.
  void sync(EntryObject& entry);
  /// Its wire form with `capabilities` in it; a new reference, or null with a Python error set.
  [[nodiscard]] PyObject* wire_form(const EntryObject& entry, PyObject* capabilities) {
    return wires_.form(entry.slot, registry_.revision(entry.slot), registry_.entry(entry.slot), capabilities);
  }
  void note_loose(EntryObject& entry) {
    loose_.push_back(&entry);
    lent_[entry.slot] = 1;
  }
  void forget_object(EntryObject& entry) noexcept;

  [[nodiscard]] int traverse(visitproc visit, void* arg) const;
  /// Lets go of every object.
  void clear() noexcept;

 private:
  struct Found {
    Slot slot;
    std::uint64_t order;
  };

  [[nodiscard]] Ref object_of(Slot slot);  ///< for callers: with `copy_on_read` a copy
  [[nodiscard]] Ref live_object_of(Slot slot);
  void keep_object(Slot slot, PyObject* object);
  [[nodiscard]] PyObject* list_of_objects(const std::vector<Found>& found);
  [[nodiscard]] bool still_there(const Found& found) const noexcept;
  [[nodiscard]] std::vector<Found> collect(const registry::OrderedSlots& slots) const;
  [[nodiscard]] PyObject* id_object(Slot slot);
  [[nodiscard]] bool refresh_digest(std::int64_t now);
  void drop_from_digest(Slot slot);
  void replace(Slot slot, crdt::EntryView view);
  [[nodiscard]] Ref let_go(Slot slot, std::unique_ptr<crdt::Entry> content);
  [[nodiscard]] std::unique_ptr<crdt::Entry> outgoing(Slot slot);
  void part_with(Slot slot, std::unique_ptr<crdt::Entry> before);
  [[nodiscard]] int adopt(EntryObject* entry, const registry::Registry::Merged& merged);
  void adopt(EntryObject& entry, Slot slot);
  [[nodiscard]] registry::Registry::Merged merge_read(EntryReader& reader, std::int64_t now);
  [[nodiscard]] registry::Registry::Merged merge_own(const EntryObject& entry, std::int64_t now);
  [[nodiscard]] registry::Registry::Merged merge_at(Slot known, const KeyView& id, const crdt::EntryView& view,
                                                    std::int64_t now);
  [[nodiscard]] int merge(PyObject* object, EntryReader& reader, std::int64_t now);
  void on_entries(PyObject* entries, std::int64_t now);
  [[nodiscard]] PyObject* on_digest(const std::string& from, PyObject* message, std::int64_t now);
  [[nodiscard]] PyObject* digest_message(const registry::Gossip::Effect& effect, std::int64_t now);

  Options options_;
  registry::Registry registry_;
  registry::Gossip gossip_;
  std::int64_t looked_for_silent_ = 0;  ///< microseconds since the epoch
  EntryReader reader_;
  bool reading_ = false;            ///< `reader_` is in use
  std::vector<PyObject*> objects_;  ///< by slot, owned
  std::vector<std::uint8_t> lent_;  ///< by slot: 0 when nobody else has its object, so that it need not be looked at
  std::vector<PyObject*> ids_;      ///< by slot, owned: the id as a str, made when needed
  std::vector<EntryObject*> loose_;
  WireCache wires_;
  Ref digest_;                   ///< dict id -> version of those not expired; null: not asked for yet
  std::vector<bool> in_digest_;  ///< by slot
  std::int64_t digest_time_ = 0;
};

/// For objects of `peercore._core.EntryTable`.
[[nodiscard]] bool is_table(PyObject* object) noexcept;
[[nodiscard]] EntryTable& table_of(PyObject* object) noexcept;

}  // namespace peercore::bindings
