#pragma once

#include <algorithm>
#include <array>

#include "base/dict_items.hpp"
#include "peercore/base/prefetch.hpp"
#include "peercore/registry/registry.hpp"
#include "registry/entry_reader.hpp"

namespace peercore::bindings {

/// The entries of a message, some places ahead of the one that is merged. In a table of thousands nothing of an entry
/// is in any cache, and each place that is looked at tells where the next one is. So an entry goes through steps, one
/// for every entry that is merged before it, and each step starts loading what the next one looks at.
class EntriesAhead {
 public:
  /// `lent`: what the merge looks at besides the registry, by slot.
  EntriesAhead(const registry::Registry& registry, const std::vector<std::uint8_t>& lent)
      : registry_(registry), lent_(lent) {}

  // The values of the entry at `index`; null for what is no mapping. Borrowed until Python code runs. Runs none.
  const EntryValues* at(EntryReader& reader, PyObject* entries, Py_ssize_t index) {
    for (; turn_ <= index; ++turn_) {
      take_turn(reader, entries);
    }
    const Item& item = item_at(index);
    return item.is_mapping ? &item.values : nullptr;
  }

  // Python code has run: nothing of what was gathered from `index` on is to be trusted.
  void start_again(Py_ssize_t index) noexcept {
    start_ = index;
    turn_ = index - kSteps + 1;
  }

 private:
  static constexpr Py_ssize_t kSteps = 6;
  static constexpr std::size_t kTextBytes = 64;      // of a str: its head, and 16 characters
  static constexpr std::size_t kMappingBytes = 256;  // of the items of a dict with v1.2's fields
  static constexpr Py_ssize_t kFew = 4;              // capabilities that most entries have

  struct Item {
    EntryValues values{};
    std::uint64_t id_hash = 0;
    registry::Registry::Slot slot = registry::Registry::kNone;
    bool is_mapping = false;
    bool has_id = false;
  };

  Item& item_at(Py_ssize_t index) noexcept { return items_[static_cast<std::size_t>(index) % items_.size()]; }

  // Each step for one entry: the last for the one that `turn_` names, the first for the one that is furthest ahead. In
  // this order what is needed soonest is asked for first.
  void take_turn(EntryReader& reader, PyObject* entries) {
    const auto size = static_cast<std::size_t>(PyList_GET_SIZE(entries) - start_);
    const auto step = [&](Py_ssize_t number, auto&& work) {
      const Py_ssize_t index = turn_ + kSteps - 1 - number;
      if (static_cast<std::size_t>(index - start_) < size) {  // not before the start either
        work(index);
      }
    };
    step(5, [&](Py_ssize_t index) { look_closer_at_known(item_at(index)); });
    step(4, [&](Py_ssize_t index) { look_up(item_at(index)); });
    step(3, [&](Py_ssize_t index) { look_closer(item_at(index)); });
    step(2, [&](Py_ssize_t index) { gather(reader, PyList_GET_ITEM(entries, index), item_at(index)); });
    step(1, [&](Py_ssize_t index) { prefetch_items(PyList_GET_ITEM(entries, index), kMappingBytes); });
    step(0, [&](Py_ssize_t index) { prefetch(PyList_GET_ITEM(entries, index), sizeof(PyDictObject)); });
  }

  // Of a dict; of a list where they are.
  static void prefetch_items(PyObject* container, std::size_t dict_bytes) {
    if (PyDict_CheckExact(container)) {
      prefetch(reinterpret_cast<PyDictObject*>(container)->ma_keys, dict_bytes);
    } else if (PyList_CheckExact(container)) {
      prefetch(reinterpret_cast<PyListObject*>(container)->ob_item);
    }
  }

  static void gather(EntryReader& reader, PyObject* mapping, Item& item) {
    item.is_mapping = reader.gather(mapping, item.values);
    if (!item.is_mapping) {
      item.values = {};
    }
    for (PyObject* const value : item.values) {
      prefetch(value, kTextBytes);
    }
  }

  void look_closer(Item& item) const {
    PyObject* const id = item.values[field_entity_id];
    item.has_id = id != nullptr && PyUnicode_CheckExact(id);
    if (item.has_id) {
      item.id_hash = static_cast<std::uint64_t>(PyUnicode_Type.tp_hash(id));
      registry_.prefetch_index(item.id_hash);
    }
    for (const EntryField field : {field_capabilities, field_vector_clock, field_hlc}) {
      if (item.values[field] != nullptr) {
        prefetch_items(item.values[field], kTextBytes);
      }
    }
  }

  void look_up(Item& item) const {
    item.slot = item.has_id ? registry_.prefetch(item.id_hash) : registry::Registry::kNone;
    for (const EntryField field : {field_capabilities, field_hlc}) {
      PyObject* const list = item.values[field];
      for (Py_ssize_t i = 0; list != nullptr && PyList_Check(list) && i < std::min(PyList_GET_SIZE(list), kFew); ++i) {
        prefetch(PyList_GET_ITEM(list, i), kTextBytes);
      }
    }
    PyObject* const clock = item.values[field_vector_clock];
    PyObject* node = nullptr;
    PyObject* count = nullptr;
    Py_ssize_t at = 0;
    if (clock != nullptr && PyDict_CheckExact(clock) && next_item(clock, at, node, count)) {
      prefetch(node, kTextBytes);
      prefetch(count);
    }
  }

  void look_closer_at_known(const Item& item) const {
    if (item.slot != registry::Registry::kNone) {
      registry_.prefetch_entry(item.slot);
      prefetch(lent_.data() + std::min<std::size_t>(item.slot, lent_.size()));
    }
  }

  const registry::Registry& registry_;
  const std::vector<std::uint8_t>& lent_;
  Py_ssize_t start_ = 0;          // nothing was gathered before it
  Py_ssize_t turn_ = 1 - kSteps;  // so that the first entry has been through all steps when it is asked for
  std::array<Item, 8> items_;
};

}  // namespace peercore::bindings
