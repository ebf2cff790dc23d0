// Gossip between its Python form, plain dicts (contract 3.1), and the core's.
#include <algorithm>
#include <charconv>

#include "base/dict_items.hpp"
#include "registry/entry_table.hpp"

namespace peercore::bindings {
namespace {

using registry::Gossip;
using registry::Refusal;

struct Names {
  PyObject* type = PyUnicode_InternFromString("type");
  PyObject* gossip_digest = PyUnicode_InternFromString("gossip_digest");
  PyObject* gossip_entries = PyUnicode_InternFromString("gossip_entries");
  PyObject* digest = PyUnicode_InternFromString("digest");
  PyObject* round = PyUnicode_InternFromString("round");
  PyObject* entries = PyUnicode_InternFromString("entries");
  PyObject* stamps = PyUnicode_InternFromString("stamps");
  PyObject* reply = PyUnicode_InternFromString("reply");
  PyObject* sketch = PyUnicode_InternFromString("sketch");
  PyObject* want = PyUnicode_InternFromString("want");
  PyObject* all = PyUnicode_InternFromString("all");
};

const Names& names() {
  static const Names kNames;
  return kNames;
}

// Borrowed; null when it is not there. No Python error is left behind.
PyObject* item_of(PyObject* dict, PyObject* key) {
  PyObject* value = PyDict_GetItemWithError(dict, key);
  PyErr_Clear();
  return value;
}

bool is_text(PyObject* value, PyObject* text) {
  return value != nullptr && PyUnicode_Check(value) && PyUnicode_Compare(value, text) == 0;
}

// ---- fingerprints travel as 16 hexadecimal digits: JSON of other languages has no 64-bit integers

constexpr std::size_t kHexDigits = 16;

PyObject* hex_of(std::uint64_t number) {
  std::array<char, kHexDigits> text;
  text.fill('0');
  std::array<char, kHexDigits> digits;
  const auto end = std::to_chars(digits.data(), digits.data() + digits.size(), number, 16).ptr;
  std::copy(digits.data(), end, text.data() + (digits.data() + digits.size() - end));
  return text_of({text.data(), text.size()});
}

bool read_hex(PyObject* value, std::uint64_t& out) {
  std::string_view text;
  if (!view_of_text(value, text) || text.size() != kHexDigits) {
    return false;
  }
  const auto [end, error] = std::from_chars(text.data(), text.data() + text.size(), out, 16);
  return error == std::errc() && end == text.data() + text.size();
}

// What the key `stamps` holds. False: nothing that this version could have sent.
bool read_stamps(PyObject* stamps, Gossip::Digest& out) {
  if (!PyDict_Check(stamps)) {
    return false;
  }
  out.stamps = true;
  if (PyObject* sketch = item_of(stamps, names().sketch); sketch != nullptr) {
    std::string_view text;
    if (!view_of_text(sketch, text)) {
      return false;
    }
    out.sketch = text;
  }
  if (PyObject* want = item_of(stamps, names().want); want != nullptr) {
    const std::size_t most = registry::Sketch::kSizes[registry::Sketch::kLevels - 1];
    if (!PyList_Check(want) || static_cast<std::size_t>(PyList_GET_SIZE(want)) > most) {
      return false;
    }
    for (Py_ssize_t i = 0; i < PyList_GET_SIZE(want); ++i) {
      std::uint64_t fingerprint = 0;
      if (!read_hex(PyList_GET_ITEM(want, i), fingerprint)) {
        return false;
      }
      out.want.push_back(fingerprint);
    }
  }
  out.all = item_of(stamps, names().all) == Py_True;
  return true;
}

bool set_item(const Ref& dict, PyObject* key, PyObject* value) {
  const Ref owned = Ref::steal(value);
  return dict && owned && PyDict_SetItem(dict.get(), key, owned.get()) == 0;
}

PyObject* stamps_of(const Gossip::Effect& effect) {
  const Ref stamps = Ref::steal(PyDict_New());
  if (effect.sketch && !set_item(stamps, names().sketch, text_of(*effect.sketch))) {
    return nullptr;
  }
  if (!effect.want.empty()) {
    Ref want = Ref::steal(PyList_New(0));
    for (const std::uint64_t fingerprint : effect.want) {
      const Ref text = Ref::steal(hex_of(fingerprint));
      if (!want || !text || PyList_Append(want.get(), text.get()) < 0) {
        return nullptr;
      }
    }
    if (!set_item(stamps, names().want, want.release())) {
      return nullptr;
    }
  }
  if (effect.all && !set_item(stamps, names().all, Py_NewRef(Py_True))) {
    return nullptr;
  }
  return Py_XNewRef(stamps.get());
}

}  // namespace

// ---- sending

PyObject* EntryTable::digest_message(const Gossip::Effect& effect, std::int64_t now) {
  const Ref message = Ref::steal(PyDict_New());
  const bool made = set_item(message, names().type, Py_NewRef(names().gossip_digest)) &&
                    set_item(message, names().digest, effect.versions ? digest(now) : PyDict_New()) &&
                    set_item(message, names().round, PyLong_FromUnsignedLongLong(gossip_.rounds())) &&
                    (!effect.stamps || set_item(message, names().stamps, stamps_of(effect))) &&
                    (!effect.reply || set_item(message, names().reply, Py_NewRef(Py_True)));
  return made ? Py_NewRef(message.get()) : nullptr;
}

PyObject* EntryTable::wire_of(const std::vector<Slot>& slots) {
  std::vector<Found> found;
  found.reserve(slots.size());
  for (const Slot slot : slots) {
    found.push_back({slot, registry_.order(slot)});
  }
  Ref list = Ref::steal(PyList_New(0));
  for (const Found& each : found) {
    if (!still_there(each)) {
      continue;
    }
    // Making the dict may run Python code; the copy's bytes stay where they are.
    const crdt::Entry entry(registry_.entry(each.slot).view());
    const Ref dict = Ref::steal(wire_dict(entry.view(), nullptr, options_.emit_public_key));
    if (!list || !dict || PyList_Append(list.get(), dict.get()) < 0) {
      return nullptr;
    }
  }
  return list.release();
}

PyObject* EntryTable::messages(const std::vector<Gossip::Effect>& effects, std::int64_t now) {
  Ref list = Ref::steal(PyList_New(0));
  for (const Gossip::Effect& effect : effects) {
    Ref message;
    if (effect.kind == Gossip::Effect::Kind::digest) {
      message = Ref::steal(digest_message(effect, now));
    } else {
      message = Ref::steal(PyDict_New());
      if (!set_item(message, names().type, Py_NewRef(names().gossip_entries)) ||
          !set_item(message, names().entries, wire_of(effect.slots))) {
        return nullptr;
      }
    }
    const Ref to = Ref::steal(text_of(effect.to.empty() ? options_.registry.node_id : effect.to));
    const Ref pair = Ref::steal(message && to ? PyTuple_Pack(2, to.get(), message.get()) : nullptr);
    if (!list || !pair || PyList_Append(list.get(), pair.get()) < 0) {
      return nullptr;
    }
  }
  return list.release();
}

// ---- receiving

PyObject* EntryTable::on_gossip(PyObject* from, PyObject* message, std::int64_t now) {
  sync();
  std::string_view sender;
  if (!PyDict_Check(message) || !view_of_text(from, sender)) {
    registry_.count_refusal(Refusal::not_a_mapping);
    return PyList_New(0);
  }
  const std::string name(sender);
  const Ref type = Ref::share(item_of(message, names().type));
  if (is_text(type.get(), names().gossip_entries)) {
    gossip_.note_node(name, now);
    const Ref entries = Ref::share(item_of(message, names().entries));
    if (entries && PyList_Check(entries.get())) {
      on_entries(entries.get(), now);
    } else {
      registry_.count_refusal(Refusal::wrong_type);
    }
  } else if (is_text(type.get(), names().gossip_digest)) {
    gossip_.note_node(name, now);
    return on_digest(name, message, now);
  }
  return PyList_New(0);
}

void EntryTable::on_entries(PyObject* entries, std::int64_t now) {
  EntryReader reader(options_.naive);
  const auto most = static_cast<Py_ssize_t>(options_.registry.limits.max_message_entries);
  // By index and with a fresh look at the size: reading an entry may run Python code that changes the list.
  for (Py_ssize_t i = 0; i < PyList_GET_SIZE(entries); ++i) {
    if (i >= most) {
      registry_.count_refusal(Refusal::too_many_entries);
      return;
    }
    const Refusal refusal = reader.read_wire(PyList_GET_ITEM(entries, i));
    if (refusal != Refusal::none) {
      registry_.count_refusal(refusal);
    } else {
      static_cast<void>(merge_read(reader, now));
    }
  }
}

PyObject* EntryTable::on_digest(const std::string& from, PyObject* message, std::int64_t now) {
  Gossip::Digest digest;
  const Ref versions = Ref::share(item_of(message, names().digest));
  const Ref stamps = Ref::share(item_of(message, names().stamps));
  if (!versions || !PyDict_Check(versions.get())) {
    registry_.count_refusal(Refusal::wrong_type);
    return PyList_New(0);
  }
  if (options_.gossip.extended_digest && stamps && !read_stamps(stamps.get(), digest)) {
    registry_.count_refusal(Refusal::invalid_sketch);
    digest = {};
    digest.stamps = true;  // a peer of ours all the same, and not one whose registry is empty
  }
  digest.reply = item_of(message, names().reply) == Py_True;
  PyObject* id = nullptr;
  PyObject* version = nullptr;
  for (Py_ssize_t at = 0; next_item(versions.get(), at, id, version);) {
    Gossip::Digest::Version item{};
    int overflow = 0;
    const bool number = PyLong_Check(version) && !PyBool_Check(version);
    item.version = number ? PyLong_AsLongLongAndOverflow(version, &overflow) : 0;
    if (!number || overflow != 0 || !key_of_text(id, item.id)) {
      registry_.count_refusal(number ? Refusal::out_of_range : Refusal::wrong_type);
      continue;
    }
    digest.versions.push_back(item);
  }
  return messages(gossip_.on_digest(registry_, from, digest, now), now);
}

}  // namespace peercore::bindings
