#pragma once

#include <memory>
#include <optional>

#include "base/native_type.hpp"
#include "peercore/crdt/entry.hpp"
#include "registry/entry_reader.hpp"

namespace peercore::bindings {

class EntryTable;

/// `peercore._core.RegistryEntry`, the base of v1.2's dataclass: its fields, wherever they are at the moment.
///
/// An entry that Python made holds its Python values as v1.2's does. One that a registry stores has none: reading an
/// attribute reads the registry, and writing one changes it there, so that every index stays true. A removed entry has
/// a core entry of its own. The "parts", a capability list or vector clock that was handed out, can be changed in
/// place, so the registry compares those still referenced elsewhere before each query (EntryTable::sync).
struct EntryObject {
  PyObject_HEAD
  PyObject** values;          ///< kEntryFields of them, or null
  crdt::Entry* own;           ///< or null
  EntryTable* table;          ///< that stores it; not owned: it detaches its entries before it is destroyed
  std::uint32_t slot;         ///< there
  std::uint32_t watch_index;  ///< its index in the table's `watched_`, while it is in that list
  std::uint64_t id_hash;      ///< Python's hash of the id in `own`; 0: unknown
  PyObject* capabilities;     ///< the list that was handed out, unless `values` are there
  PyObject* clock;            ///< the same for the vector clock

  auto references() noexcept { return std::array{&capabilities, &clock}; }
  bool init();
  int traverse(visitproc visit, void* arg) const;
  void clear();
  void destroy();
};

[[nodiscard]] inline EntryObject* as_entry(PyObject* object) noexcept { return reinterpret_cast<EntryObject*>(object); }
[[nodiscard]] inline bool is_entry(PyObject* object) noexcept {
  return Py_TYPE(object) == registry_types().entry || PyObject_TypeCheck(object, python_type<EntryObject>) != 0;
}

/// Whether a list or a vector clock of it was handed out.
[[nodiscard]] inline bool has_parts(const EntryObject& entry) noexcept {
  return entry.capabilities != nullptr || entry.clock != nullptr;
}

/// The state as the core has it; nothing when the entry has Python values or none at all.
[[nodiscard]] std::optional<crdt::EntryView> core_view(const EntryObject& entry);

/// A new object of the registered class without any state yet; the caller gives it one.
[[nodiscard]] PyObject* new_entry();
/// A new object with a copy of `view`, stored by no registry; null with a Python error set.
[[nodiscard]] PyObject* new_entry(const crdt::EntryView& view, std::uint64_t id_hash = 0);
/// Gives the object a state of its own, in place of the registry's if one stored it. Runs no Python code.
void detach(EntryObject& entry, std::unique_ptr<crdt::Entry> own, std::uint64_t id_hash = 0) noexcept;
/// What the entry holds besides the registry's state is dropped. May run Python code.
void attach(EntryObject& entry, EntryTable& table, std::uint32_t slot);

/// Whether the handed-out list and vector clock still say what `view` says. False: `reader` has what they say now.
/// Invalid parts, such as a list of numbers, count as unchanged.
[[nodiscard]] bool parts_agree(const EntryObject& entry, const crdt::EntryView& view, EntryReader& reader);
/// Whether the handed-out list still says what `texts` does.
[[nodiscard]] bool list_agrees(const EntryObject& entry, const crdt::TextList& texts);
/// Drops the parts that have no other reference. True when none is left.
[[nodiscard]] bool drop_unshared_parts(EntryObject& entry);

// For the Python class. New references, or null with a Python error set.
/// The wire form; None if the entry has values that the wire cannot carry unchanged.
[[nodiscard]] PyObject* entry_to_wire(EntryObject& entry, bool with_key);
/// An entry of a wire form; None if the core cannot keep its values unchanged.
[[nodiscard]] PyObject* entry_from_wire(PyObject* wire);
/// The winner of two entries, or a new one that joins them.
[[nodiscard]] PyObject* join_entries(PyObject* first, PyObject* second, bool v1_2);

}  // namespace peercore::bindings
