// Converts gossip between plain dicts and the core's types.
#include "registry/gossip_messages.hpp"

#include <charconv>

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using namespace py::literals;
using registry::Gossip;
using registry::Refusal;

// Null if it is absent. Neither a dict subclass nor a key whose comparison raises gets a say.
py::object item_of(py::handle dict, const char* key) {
  PyObject* value = PyDict_GetItemWithError(dict.ptr(), py::str(key).ptr());
  PyErr_Clear();
  return py::reinterpret_borrow<py::object>(value);
}

// Fingerprints travel as hexadecimal text: JSON in other languages has no 64-bit integers.
constexpr std::size_t kHexDigits = 16;

bool read_hex(PyObject* value, std::uint64_t& out) {
  std::string_view text;
  if (!view_of_text(value, text) || text.size() != kHexDigits) {
    return false;
  }
  const auto [end, error] = std::from_chars(text.data(), text.data() + text.size(), out, 16);
  return error == std::errc() && end == text.data() + text.size();
}

// Reads the value of the key `stamps`; false if it is invalid. `sketch` and `heartbeats` keep the texts that `out`
// points to.
bool read_stamps(py::handle stamps, Gossip::Digest& out, py::object& sketch, py::object& heartbeats) {
  if (!PyDict_Check(stamps.ptr())) {
    return false;
  }
  sketch = item_of(stamps, "sketch");
  if (sketch && !view_of_text(sketch.ptr(), out.sketch.emplace())) {
    return false;
  }
  heartbeats = item_of(stamps, "heartbeats");
  if (heartbeats && !view_of_text(heartbeats.ptr(), out.heartbeats.emplace())) {
    return false;
  }
  if (const py::object want = item_of(stamps, "want")) {
    constexpr std::size_t kMaxWanted = registry::Sketch::kSizes[registry::Sketch::kLevels - 1];
    if (!PyList_Check(want.ptr()) || static_cast<std::size_t>(PyList_GET_SIZE(want.ptr())) > kMaxWanted) {
      return false;
    }
    for (Py_ssize_t i = 0; i < PyList_GET_SIZE(want.ptr()); ++i) {
      if (!read_hex(PyList_GET_ITEM(want.ptr(), i), out.want.emplace_back())) {
        return false;
      }
    }
  }
  out.accepts_heartbeats = item_of(stamps, "accepts_heartbeats").ptr() == Py_True;
  out.all = item_of(stamps, "all").ptr() == Py_True;
  return true;
}

py::dict stamps_of(const Gossip::Effect& effect) {
  py::dict stamps;
  if (effect.sketch) {
    stamps["sketch"] = *effect.sketch;
  }
  if (effect.accepts_heartbeats) {
    stamps["accepts_heartbeats"] = true;
  }
  if (effect.heartbeats) {
    stamps["heartbeats"] = *effect.heartbeats;
  }
  if (!effect.want.empty()) {
    py::list want;
    const py::object hex_of = py::str("{:016x}").attr("format");
    for (const std::uint64_t fingerprint : effect.want) {
      want.append(hex_of(fingerprint));
    }
    stamps["want"] = want;
  }
  if (effect.all) {
    stamps["all"] = true;
  }
  return stamps;
}

py::dict digest_message(EntryTable& table, const Gossip::Effect& effect, std::int64_t now) {
  const py::dict versions = effect.versions ? digest_of(table, now) : py::dict();
  for (const EntryTable::Slot slot : effect.unlisted) {
    if (table.core().occupied(slot)) {  // Python code may have run since; asking for another entry does no harm
      versions.attr("pop")(py::str(table.core().entry(slot).entity_id()), py::none());
    }
  }
  py::dict message("type"_a = "gossip_digest", "digest"_a = versions, "round"_a = table.gossip().rounds());
  if (effect.stamps) {
    message["stamps"] = stamps_of(effect);
  }
  if (effect.reply) {
    message["reply"] = true;
  }
  return message;
}

// The hash of an entry's first value, which is usually its id. Only a hint: a wrong one does no harm.
std::uint64_t guess_id_hash(PyObject* entries, Py_ssize_t index) {
  Py_ssize_t at = 0;
  PyObject* id = nullptr;
  PyObject* const entry = index < PyList_GET_SIZE(entries) ? PyList_GET_ITEM(entries, index) : Py_None;
  const bool found = PyDict_Check(entry) && PyDict_Next(entry, &at, nullptr, &id) != 0;
  return found && PyUnicode_CheckExact(id) ? static_cast<std::uint64_t>(PyObject_Hash(id)) : 0;
}

// Calls `take(reader)` for each entry of a message that can be read, and counts the others.
template <class Take>
void read_entries(EntryTable& table, PyObject* entries, Take&& take) {
  EntryReader reader(table.options().naive);
  const auto max_entries = static_cast<Py_ssize_t>(table.options().registry.limits.max_message_entries);
  // The size is read anew each time: reading an entry may run Python code that changes the list.
  for (Py_ssize_t i = 0; i < PyList_GET_SIZE(entries); ++i) {
    if (i >= max_entries) {
      table.core().count_refusal(Refusal::too_many_entries);
      return;
    }
    // In a large table each lookup would wait for memory twice: for the index, then for the entry.
    table.core().prefetch_index(guess_id_hash(entries, i + 2));
    table.core().prefetch(guess_id_hash(entries, i + 1));
    if (const Refusal refusal = reader.read_wire(PyList_GET_ITEM(entries, i)); refusal != Refusal::none) {
      table.core().count_refusal(refusal);
    } else {
      take(reader);
    }
  }
}

py::list on_digest(EntryTable& table, const std::string& from, py::handle message, std::int64_t now,
                   TrustedHeartbeats* trusted) {
  Gossip::Digest digest;
  const py::object versions = item_of(message, "digest");
  const py::object stamps = item_of(message, "stamps");
  if (!versions || !PyDict_Check(versions.ptr())) {
    table.core().count_refusal(Refusal::wrong_type);
    return py::list();
  }
  py::object sketch;
  py::object heartbeats;
  const bool has_stamps = table.options().gossip.extended_digest && stamps;
  if (has_stamps && !read_stamps(stamps, digest, sketch, heartbeats)) {
    table.core().count_refusal(Refusal::invalid_sketch);
    digest = {};
  }
  digest.stamps = has_stamps;  // even if invalid: without it the sender's registry would count as empty
  digest.reply = item_of(message, "reply").ptr() == Py_True;
  PyObject* id = nullptr;
  PyObject* version = nullptr;
  for (Py_ssize_t at = 0; PyDict_Next(versions.ptr(), &at, &id, &version) != 0;) {
    Gossip::Digest::Version item{};
    const bool number = PyLong_Check(version) && !PyBool_Check(version);
    if (number && integer_of(version, item.version) && key_of_text(id, item.id)) {
      digest.versions.push_back(item);
    } else {
      table.core().count_refusal(number ? Refusal::out_of_range : Refusal::wrong_type);
    }
  }
  return messages_of(table, table.gossip().on_digest(table.core(), from, digest, now, trusted), now);
}

bool is_trusted_heartbeat(EntryTable& table, const EntryReader& reader, const TrustedHeartbeats& trusted) {
  const EntryTable::Slot slot = table.core().find(reader.id());
  return slot != registry::Registry::kNone && trusted.allows(table.core().entry(slot)) &&
         crdt::same_but_heartbeat(table.core().entry(slot).view(), reader.view());
}

}  // namespace

TrustedHeartbeats::TrustedHeartbeats(const std::optional<py::list>& keys) {
  if (!keys) {
    return;
  }
  auto& trusted = keys_.emplace();
  for (const py::handle key : *keys) {
    if (std::string_view text; view_of_text(key.ptr(), text)) {
      trusted.emplace(text);
    }
  }
}

bool TrustedHeartbeats::allows(const crdt::Entry& stored) const {
  const crdt::EntryView view = stored.view();
  return stored.is_signed() && view.has_public_key && (!keys_ || keys_->contains(view.public_key));
}

void TrustedHeartbeats::note_renewed(const crdt::Entry& stored) {
  renewed_[py::str(stored.entity_id())] = py::str(stored.view().public_key);
}

std::vector<EntryTable::Found> unexpired(EntryTable& table, std::int64_t now) {
  std::vector<EntryTable::Found> found;
  for (const auto& item : table.core().slots().items()) {
    if (item.slot != registry::OrderedSlots::kErased && !table.core().is_expired(item.slot, now)) {
      found.push_back({item.slot, item.order});
    }
  }
  return found;
}

py::dict digest_of(EntryTable& table, std::int64_t now) {
  py::dict digest;
  for (const EntryTable::Found& each : unexpired(table, now)) {
    const crdt::Entry& entry = table.core().entry(each.slot);
    digest[py::str(entry.entity_id())] = entry.version();
  }
  return digest;
}

py::list wire_of(EntryTable& table, const std::vector<EntryTable::Found>& found) {
  py::list list;
  for (const EntryTable::Found& each : found) {
    if (table.still_there(each)) {
      const crdt::Entry copy(table.core().entry(each.slot).view());
      list.append(steal_or_raise(wire_dict(copy.view(), nullptr, table.options().emit_public_key)));
    }
  }
  return list;
}

py::list decode_entries(EntryTable& table, const py::list& entries, std::int64_t now, TrustedHeartbeats& trusted) {
  table.sync();
  py::list list;
  read_entries(table, entries.ptr(), [&](EntryReader& reader) {
    if (const Refusal refusal = check(reader.view(), table.options().registry.limits); refusal != Refusal::none) {
      table.core().count_refusal(refusal);
    } else if (!is_trusted_heartbeat(table, reader, trusted)) {
      list.append(steal_or_raise(new_entry(reader.view(), reader.id().hash)));
    } else if (const auto merged = table.merge_read(reader, now);
               merged.change == registry::Registry::Change::changed && table.core().occupied(merged.slot)) {
      trusted.note_renewed(table.core().entry(merged.slot));  // a finalizer may have removed it during the merge
    }
  });
  return list;
}

py::list messages_of(EntryTable& table, const std::vector<Gossip::Effect>& effects, std::int64_t now) {
  // All slots first: making a message may run Python code that removes entries.
  std::vector<std::vector<EntryTable::Found>> found(effects.size());
  for (std::size_t i = 0; i < effects.size(); ++i) {
    for (const EntryTable::Slot slot : effects[i].slots) {
      found[i].push_back({slot, table.core().order(slot)});
    }
  }
  py::list list;
  for (std::size_t i = 0; i < effects.size(); ++i) {
    const Gossip::Effect& effect = effects[i];
    const py::dict message = effect.kind == Gossip::Effect::Kind::digest
                                 ? digest_message(table, effect, now)
                                 : py::dict("type"_a = "gossip_entries", "entries"_a = wire_of(table, found[i]));
    list.append(py::make_tuple(effect.to.empty() ? table.options().registry.node_id : effect.to, message));
  }
  return list;
}

py::list on_gossip(EntryTable& table, py::handle from, py::handle message, std::int64_t now,
                   TrustedHeartbeats* trusted) {
  table.sync();
  std::string_view sender;
  if (!PyDict_Check(message.ptr()) || !view_of_text(from.ptr(), sender)) {
    table.core().count_refusal(Refusal::not_a_mapping);
    return py::list();
  }
  const py::object type = item_of(message, "type");
  std::string_view kind;
  if (!type || !view_of_text(type.ptr(), kind) || (kind != "gossip_entries" && kind != "gossip_digest")) {
    return py::list();
  }
  table.gossip().note_node(sender, now);
  if (kind == "gossip_digest") {
    return on_digest(table, std::string(sender), message, now, trusted);
  }
  if (const py::object entries = item_of(message, "entries"); entries && PyList_Check(entries.ptr())) {
    read_entries(table, entries.ptr(), [&](EntryReader& reader) { table.merge_read(reader, now); });
  } else {
    table.core().count_refusal(Refusal::wrong_type);
  }
  return py::list();
}

}  // namespace peercore::bindings
