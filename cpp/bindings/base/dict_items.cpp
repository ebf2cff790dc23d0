#include "base/dict_items.hpp"

#include "peercore/base/short_text.hpp"

namespace peercore::bindings {
namespace {

constexpr bool kKnownVersion = PY_MAJOR_VERSION == 3 && PY_MINOR_VERSION >= 11 && PY_MINOR_VERSION <= 14;

// `dict` had three items and has lost the second. The head comes first: it says how far it is safe to read.
bool is_laid_out_as_known(PyObject* dict) {
  const DictTable& table = DictTable::of(dict);
  if (table.kind != DictTable::kTextKeys || table.log2_size != 3 || table.log2_index_bytes != 3 ||
      table.used_entries != 3) {
    return false;
  }
  const std::span<const DictEntry> entries = table.entries();
  Py_ssize_t position = 0;
  for (const DictEntry& entry : {entries[0], entries[2]}) {
    DictEntry told{};
    if (PyDict_Next(dict, &position, &told.key, &told.value) == 0 || told.key != entry.key ||
        told.value != entry.value) {
      return false;
    }
  }
  return position == 3 && entries[1].key == nullptr && entries[1].value == nullptr;
}

}  // namespace

[[gnu::noinline]] bool spells(PyObject* key, PyObject* name) noexcept {
  const auto size = static_cast<std::size_t>(PyUnicode_GET_LENGTH(key));
  return PyUnicode_IS_ASCII(key) && same_text({static_cast<const char*>(PyUnicode_DATA(key)), size}, ascii_of(name));
}

bool check_dict_layout() {
  const Ref texts = Ref::steal(Py_BuildValue("{sisisi}", "first", 1, "second", 2, "third", 3));
  const Ref numbers = texts ? Ref::steal(Py_BuildValue("{ii}", 1, 2)) : Ref();
  if (!numbers || PyDict_DelItemString(texts.get(), "second") < 0) {
    return false;
  }
  if (kKnownVersion && is_laid_out_as_known(texts.get()) && DictTable::of(numbers.get()).kind != DictTable::kTextKeys) {
    DictTable::readable_kind = DictTable::kTextKeys;
  }
  return true;
}

[[gnu::noinline]] void find_items(PyObject* dict, std::span<PyObject* const> names,
                                  std::span<PyObject*> values) noexcept {
  DictEntry entry{};
  for (Py_ssize_t position = 0; next_item(dict, position, entry.key, entry.value);) {
    for (std::size_t i = 0; i < names.size() && PyUnicode_Check(entry.key); ++i) {
      if (PyUnicode_CheckExact(entry.key) ? entry.is_named(names[i]) : PyUnicode_Compare(entry.key, names[i]) == 0) {
        values[i] = entry.value;
        break;
      }
    }
  }
}

}  // namespace peercore::bindings
