// Reading dicts without a call for each item. Decision 14 says what this relies on.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <span>

#include "base/python_api.hpp"
#include "peercore/base/prefetch.hpp"

namespace peercore::bindings {

/// Whether a key has the text of an ASCII `name`, as those of parsed messages do without being the same object. Much
/// quicker than PyUnicode_Compare.
[[nodiscard]] bool spells(PyObject* key, PyObject* name) noexcept;

/// An entry of a dict whose keys are all exactly str. Both null: it was deleted.
struct DictEntry {
  PyObject* key;
  PyObject* value;

  /// `name` is ASCII and interned. Such a str knows its hash, and so does the key of a dict.
  [[nodiscard]] [[gnu::always_inline]] bool is_named(PyObject* name) const noexcept {
    const auto hash_of = [](PyObject* text) { return reinterpret_cast<PyASCIIObject*>(text)->hash; };
    if (key == name) [[likely]] {
      return true;
    }
    return key != nullptr && hash_of(key) == hash_of(name) && spells(key, name);
  }
};

/// How CPython 3.11 to 3.14 begin the table of a dict. An index follows, then the entries in order of insertion.
struct DictTable {
  static constexpr int kTextKeys = 1;
  /// The `kind` whose entries are read in place: none until `check_dict_layout` has seen that they can be.
  static inline int readable_kind = -1;

  Py_ssize_t references;
  std::uint8_t log2_size;
  std::uint8_t log2_index_bytes;
  std::uint8_t kind;
  std::uint32_t version;
  Py_ssize_t free_entries;
  Py_ssize_t used_entries;

  [[nodiscard]] static const DictTable& of(PyObject* dict) noexcept {
    return *reinterpret_cast<const DictTable*>(reinterpret_cast<PyDictObject*>(dict)->ma_keys);
  }
  [[nodiscard]] bool readable() const noexcept { return kind == readable_kind; }
  /// Only if it is `readable`, and until Python code runs.
  [[nodiscard]] std::span<const DictEntry> entries() const noexcept {
    const char* const index = reinterpret_cast<const char*>(this + 1);
    return {reinterpret_cast<const DictEntry*>(index + (std::size_t{1} << log2_index_bytes)),
            static_cast<std::size_t>(used_entries)};
  }
};

/// Compares `DictTable` with what the running interpreter does. Once, at import. False with a Python error set.
[[nodiscard]] bool check_dict_layout();

/// Starts loading the table of a small dict up to its first `count` items: all at once, where reading finds the items
/// only by the head.
[[gnu::always_inline]] inline void expect_items(PyObject* dict, std::size_t count) noexcept {
  constexpr std::size_t kIndexBytes = 16;
  prefetch(&DictTable::of(dict), sizeof(DictTable) + kIndexBytes + count * sizeof(DictEntry));
}

/// PyDict_Next for what is known to be a dict. As that, it is safe with a dict that changes between two calls.
[[nodiscard]] [[gnu::always_inline]] inline bool next_item(PyObject* dict, Py_ssize_t& position, PyObject*& key,
                                                           PyObject*& value) noexcept {
  const DictTable& table = DictTable::of(dict);
  DictEntry entry{};
  if (table.readable()) [[likely]] {
    while (entry.value == nullptr && position < table.used_entries) {
      entry = table.entries()[static_cast<std::size_t>(position++)];
    }
  } else {
    // Copies, so that the caller's own may stay in registers.
    Py_ssize_t at = position;
    DictEntry found{};
    static_cast<void>(PyDict_Next(dict, &at, &found.key, &found.value));
    position = at;
    entry = {found.key, found.value};
  }
  key = entry.key;
  value = entry.value;
  return value != nullptr;
}

/// Whether `use(key, value)` is true for all items, in their order. Quicker than `next_item`, for a `use` that runs no
/// Python code.
template <class Use>
[[nodiscard]] [[gnu::always_inline]] inline bool all_items(PyObject* dict, const Use& use) {
  if (const DictTable& table = DictTable::of(dict); table.readable()) [[likely]] {
#pragma GCC unroll 4
    for (const DictEntry& entry : table.entries()) {
      if (entry.value != nullptr && !use(entry.key, entry.value)) [[unlikely]] {
        return false;
      }
    }
    return true;
  }
  DictEntry entry{};
  for (Py_ssize_t position = 0; PyDict_Next(dict, &position, &entry.key, &entry.value) != 0;) {
    if (!use(entry.key, entry.value)) {
      return false;
    }
  }
  return true;
}

/// PyDict_GetItemWithError for an interned `name`. Going through a few entries is quicker than that call.
[[nodiscard]] [[gnu::always_inline]] inline PyObject* item_named(PyObject* dict, PyObject* name) noexcept {
  constexpr Py_ssize_t kFew = 8;
  const DictTable& table = DictTable::of(dict);
  if (!table.readable() || table.used_entries > kFew) [[unlikely]] {
    return PyDict_GetItemWithError(dict, name);
  }
  for (const DictEntry& entry : table.entries()) {
    if (entry.is_named(name)) {
      return entry.value;
    }
  }
  return nullptr;
}

/// The same for any key. A str that has been in a dict knows its hash as an interned one does.
[[nodiscard]] [[gnu::always_inline]] inline PyObject* item_under(PyObject* dict, PyObject* key) noexcept {
  const bool is_name =
      PyUnicode_CheckExact(key) && PyUnicode_IS_COMPACT_ASCII(key) && reinterpret_cast<PyASCIIObject*>(key)->hash != -1;
  return is_name ? item_named(dict, key) : PyDict_GetItemWithError(dict, key);
}

/// `items_named` for a dict that has its keys in any order. `values` are null before.
void find_items(PyObject* dict, std::span<PyObject* const> names, std::span<PyObject*> values) noexcept;

/// The values of a dict under some interned `names`, without running Python code. Borrowed; null where missing.
/// Quickest when the dict begins with them in this order, as far as it goes.
template <std::size_t Count>
[[nodiscard]] [[gnu::always_inline]] inline std::array<PyObject*, Count> items_named(
    PyObject* dict, const std::array<PyObject*, Count>& names) noexcept {
  if (const DictTable& table = DictTable::of(dict); table.readable()) [[likely]] {
    const std::span<const DictEntry> entries = table.entries();
    std::array<PyObject*, Count> values{};
    bool in_order = true;
#pragma GCC unroll 16
    for (std::size_t i = 0; i < Count; ++i) {
      if (in_order && i < entries.size()) [[likely]] {
        in_order = entries[i].is_named(names[i]);
        values[i] = entries[i].value;
      }
    }
    if (in_order) [[likely]] {
      return values;
    }
  }
  std::array<PyObject*, Count> found{};
  find_items(dict, names, found);
  return found;
}

}  // namespace peercore::bindings
