#include "registry/entry_table.hpp"

#include <algorithm>

#include "base/datetime.hpp"
#include "peercore/base/assert.hpp"

namespace peercore::bindings {

using registry::Refusal;
using registry::Registry;

EntryTable::EntryTable(Options options)
    : options_(std::move(options)), registry_(options_.registry), gossip_(options_.gossip), reader_(options_.naive) {}

EntryTable::~EntryTable() { clear(); }

int EntryTable::traverse(visitproc visit, void* arg) const {
  for (PyObject* object : objects_) {
    Py_VISIT(object);
  }
  return 0;
}

void EntryTable::clear() noexcept {
  for (Slot slot = 0; slot < objects_.size(); ++slot) {
    const bool is_shared = objects_[slot] != nullptr && Py_REFCNT(objects_[slot]) > 1;
    const Ref former = detach_object(slot, is_shared ? copy_of(slot) : nullptr);
  }
}

// ---- objects of entries

EntryTable::Slot EntryTable::slot_of(PyObject* id) const {
  KeyView key;
  return key_of_text(id, key) ? registry_.find(key) : Registry::kNone;
}

Ref EntryTable::object_of(Slot slot) {
  return options_.copy_on_read ? Ref::steal(new_entry(registry_.entry(slot).view())) : live_object_of(slot);
}

Ref EntryTable::live_object_of(Slot slot) {
  if (PyObject* const object = object_at(slot)) [[likely]] {
    escaped_[slot] = 1;
    return Ref::share(object);
  }
  Ref object = Ref::steal(new_entry());
  if (object) {
    attach_object(slot, *as_entry(object.get()));
  }
  return object;
}

void EntryTable::attach_object(Slot slot, EntryObject& entry) {
  PEERCORE_ASSERT(entry.table == nullptr);
  if (slot >= objects_.size()) {
    objects_.resize(std::max<std::size_t>(slot + 1, 2 * objects_.size()));
    escaped_.resize(objects_.size());
  }
  const Ref former = detach_object(slot, nullptr);
  objects_[slot] = Py_NewRef(reinterpret_cast<PyObject*>(&entry));
  escaped_[slot] = 1;
  attach(entry, *this, slot);
}

bool EntryTable::still_there(const Found& found) const noexcept {
  return registry_.occupied(found.slot) && registry_.order(found.slot) == found.order;
}

PyObject* EntryTable::list_of_objects(const std::vector<Found>& found) {
  Ref list = Ref::steal(PyList_New(static_cast<Py_ssize_t>(found.size())));
  if (!list) {
    return nullptr;
  }
  Py_ssize_t size = 0;
  for (const Found& each : found) {
    if (Ref object = still_there(each) ? object_of(each.slot) : Ref()) [[likely]] {
      PyList_SET_ITEM(list.get(), size++, object.release());
    } else if (PyErr_Occurred() != nullptr) {
      return nullptr;
    }
  }
  if (size < static_cast<Py_ssize_t>(found.size()) && PyList_SetSlice(list.get(), size, PY_SSIZE_T_MAX, nullptr) < 0)
      [[unlikely]] {
    return nullptr;
  }
  return list.release();
}

// Detaches the slot's object, if it has one, which keeps `content`. Releasing the result may run Python code, so the
// caller does that only when every other object has an entry again.
Ref EntryTable::detach_object(Slot slot, std::unique_ptr<crdt::Entry> content) noexcept {
  Ref object = Ref::steal(slot < objects_.size() ? std::exchange(objects_[slot], nullptr) : nullptr);
  if (EntryObject* const entry = as_entry(object.get())) {
    PEERCORE_ASSERT(entry->table == this && entry->slot == slot);
    unwatch_parts(*entry);
    detach(*entry, std::move(content));
  }
  return object;
}

void EntryTable::watch_parts(EntryObject& entry) {
  PEERCORE_ASSERT(as_entry(object_at(entry.slot)) == &entry);
  if (!is_watched(entry)) {
    entry.watch_index = static_cast<std::uint32_t>(watched_.size());
    watched_.push_back(&entry);
  }
  escaped_[entry.slot] = 1;
}

void EntryTable::unwatch_parts(const EntryObject& entry) noexcept {
  if (is_watched(entry)) {
    watched_.back()->watch_index = entry.watch_index;
    watched_[entry.watch_index] = watched_.back();
    watched_.pop_back();
  }
}

void EntryTable::sync_id(PyObject* id) {
  if (PyObject* const object = watched_.empty() ? nullptr : object_at(slot_of(id))) {
    sync_and_release(*as_entry(object));
  }
}

// Returns whether the entry has left `watched_`, because nothing else references its parts.
bool EntryTable::sync_and_release(EntryObject& entry) {
  const Ref keep = Ref::share(reinterpret_cast<PyObject*>(&entry));
  sync(entry);
  if (is_watched(entry) && drop_unshared_parts(entry)) {
    unwatch_parts(entry);
  }
  return !is_watched(entry);
}

void EntryTable::sync() {
  for (std::size_t i = 0; i < watched_.size();) {
    i += sync_and_release(*watched_[i]) ? 0U : 1U;
  }
}

void EntryTable::sync(EntryObject& entry) {
  PEERCORE_ASSERT(!has_parts(entry) || (is_watched(entry) && escaped_[entry.slot] != 0));
  if (!has_parts(entry) || (entry.clock == nullptr && list_agrees(entry, registry_.entry(entry.slot).capabilities()))) {
    return;
  }
  EntryReader reader(options_.naive);
  const std::uint64_t order = registry_.order(entry.slot);
  // The entry is copied, because reading a vector clock may run Python code that moves the stored bytes.
  const crdt::Entry before(registry_.entry(entry.slot).view());
  if (!parts_agree(entry, before.view(), reader) && entry.table == this && still_there({entry.slot, order})) {
    replace(entry.slot, reader.view());
  }
}

// Stores a caller's change. An entry of this node gets a newer HLC, or older copies would win over the change. If the
// caller has set the entry's HLC far ahead, the node's clock does not follow it.
void EntryTable::replace(Slot slot, crdt::EntryView view) {
  const registry::Config& config = options_.registry;
  const bool hlc_was_set = view.hlc != registry_.entry(slot).hlc();
  if (view.node_id == config.node_id && !hlc_was_set && config.merge_policy == registry::MergePolicy::join) {
    view.hlc = std::max(registry_.clock().tick(0), crdt::Hlc{view.hlc.ms, view.hlc.counter + 1});
  }
  registry_.replace(slot, view);
}

// ---- changes

// A copy of an entry that is about to be replaced, or null if only the table references its object. v1.2 stores another
// object then, so the one that a caller holds keeps its content.
std::unique_ptr<crdt::Entry> EntryTable::copy_if_referenced(Slot slot) {
  if (slot >= escaped_.size() || escaped_[slot] == 0) {
    return nullptr;
  }
  if (objects_[slot] == nullptr || (Py_REFCNT(objects_[slot]) == 1 && !has_parts(*as_entry(objects_[slot])))) {
    escaped_[slot] = 0;
    return nullptr;
  }
  return copy_of(slot);
}

Registry::Merged EntryTable::merge_read(EntryReader& reader, std::int64_t now) {
  Slot known = registry_.find(reader.id());
  if (!watched_.empty() && object_at(known) != nullptr && has_parts(*as_entry(objects_[known]))) {
    reader.hold();  // syncing the parts may run Python code
    sync(*as_entry(Ref::share(objects_[known]).get()));
    known = registry_.find(reader.id());
  }
  return merge_at(known, reader.id(), reader.view(), now);
}

// `known` is the result of `find(id)`. Runs no Python code except finalizers, at the end.
Registry::Merged EntryTable::merge_at(Slot known, const KeyView& id, const crdt::EntryView& view, std::int64_t now) {
  auto before = copy_if_referenced(known);
  const Registry::Merged merged = registry_.merge(known, id, view, now);
  if (merged.refusal == Refusal::none) {
    gossip_.note_owner(view.node_id);
  }
  if (merged.replaced && before != nullptr) {
    const Ref former = detach_object(merged.slot, std::move(before));
  }
  return merged;
}

bool EntryTable::merge(PyObject* object, std::int64_t now) {
  EntryObject* entry = is_entry(object) ? as_entry(object) : nullptr;
  if (entry != nullptr && entry->table == this) {
    // v1.2: of two entries with equal HLCs, the incoming one wins.
    return options_.registry.merge_policy == registry::MergePolicy::v1_2;
  }
  if (entry != nullptr && entry->own != nullptr && entry->id_hash != 0 && !has_parts(*entry) && watched_.empty()) {
    const crdt::EntryView view = entry->own->view();  // already read by `from_dict`
    const KeyView id{view.entity_id, entry->id_hash};
    return adopt(entry, merge_at(registry_.find(id), id, view, now));
  }
  if (entry != nullptr && entry->table != nullptr && Py_TYPE(object) == registry_types().entry && !has_parts(*entry) &&
      watched_.empty()) {  // another registry of this process stores it
    const crdt::EntryView view = entry->table->core().entry(entry->slot).view();
    const Ref text =
        Ref::steal(PyUnicode_FromStringAndSize(view.entity_id.data(), static_cast<Py_ssize_t>(view.entity_id.size())));
    if (KeyView id; text && key_of_text(text.get(), id)) {
      return adopt(entry, merge_at(registry_.find(id), id, view, now));
    }
    PyErr_Clear();
  }
  if (reader_in_use_) {  // Python code that ran while an entry was read merges another one
    EntryReader reader(options_.naive);
    return merge(object, reader, now);
  }
  reader_in_use_ = true;
  const bool changed = merge(object, reader_, now);
  reader_in_use_ = false;
  return changed;
}

bool EntryTable::merge(PyObject* object, EntryReader& reader, std::int64_t now) {
  EntryObject* entry = is_entry(object) ? as_entry(object) : nullptr;
  const Refusal refusal =
      entry != nullptr && entry->values != nullptr ? reader.read_values(entry->values) : reader.read_object(object);
  if (refusal != Refusal::none) {
    registry_.count_refusal(refusal);
    return false;
  }
  return adopt(entry, merge_read(reader, now));
}

// An entry that was stored whole becomes the slot's object, if it is of our class. Returns whether anything changed.
bool EntryTable::adopt(EntryObject* entry, const Registry::Merged& merged) {
  const bool stored_whole = merged.change == Registry::Change::added || merged.replaced;
  if (stored_whole && entry != nullptr && entry->table == nullptr) {
    attach_object(merged.slot, *entry);
  }
  return merged.change == Registry::Change::added || merged.change == Registry::Change::changed;
}

PyObject* EntryTable::register_local(std::array<PyObject*, kEntryFields> fields, std::int64_t now) {
  sync_id(fields[field_entity_id]);
  const Ref epoch = Ref::steal(make_datetime({now, 0}));
  if (!epoch) {
    return nullptr;
  }
  fields[field_registered_at] = fields[field_last_heartbeat] = epoch.get();
  EntryReader reader(options_.naive);
  Refusal refusal = reader.read_values(fields.data());
  refusal = refusal == Refusal::none ? registry::check(reader.view(), options_.registry.limits) : refusal;
  Registry::Merged merged;
  if (refusal == Refusal::none) {
    auto before = copy_if_referenced(registry_.find(reader.id()));
    merged = registry_.register_local(reader.id(), reader.view(), now);
    refusal = merged.refusal;
    if (merged.replaced && before != nullptr) {
      const Ref former = detach_object(merged.slot, std::move(before));
    }
  }
  if (refusal != Refusal::none) {
    raise_refused(refusal, fields[field_entity_id]);
    return nullptr;
  }
  return object_of(merged.slot).release();
}

bool EntryTable::put(PyObject* id, PyObject* object) {
  sync();
  EntryReader reader(options_.naive);
  Refusal refusal = reader.read_object(object);
  refusal = refusal == Refusal::none ? registry::check(reader.view(), options_.registry.limits) : refusal;
  KeyView key;
  if (refusal == Refusal::none && (!key_of_text(id, key) || key.text != reader.id().text)) {
    PyErr_Format(PyExc_ValueError, "the key %R must be the entry's entity_id", id);
    return false;
  }
  if (refusal != Refusal::none) {
    raise_refused(refusal, id);
    return false;
  }
  const bool is_native = is_entry(object);
  if (is_native && as_entry(object)->table == this) {
    return true;  // the object is stored already
  }
  const Slot known = registry_.find(key);
  const Ref former = object_at(known) != nullptr ? detach_object(known, copy_of(known)) : Ref();
  const Slot slot = registry_.put(key, reader.view());
  if (slot == Registry::kNone) {
    raise_refused(Refusal::registry_full, id);
    return false;
  }
  if (is_native && as_entry(object)->table == nullptr) {
    attach_object(slot, *as_entry(object));
  }
  return true;
}

void EntryTable::remove(Slot slot) {
  const Ref former = detach_object(slot, std::make_unique<crdt::Entry>(registry_.erase(slot)));
}

// Returns the keys of the dict `ids` under which another node's entry is stored. Runs no Python code.
std::vector<Ref> EntryTable::owned_elsewhere(PyObject* ids) const {
  std::vector<Ref> found;
  PyObject* id = nullptr;
  for (Py_ssize_t at = 0; PyDict_Next(ids, &at, &id, nullptr) != 0;) {
    if (const Slot slot = slot_of(id); slot != Registry::kNone && !registry_.is_own(slot)) {
      found.push_back(Ref::share(id));
    }
  }
  return found;
}

EntryTable::Cleaned EntryTable::cleanup(std::int64_t now, PyObject* own_ids) {
  sync();
  std::vector<Ref> removed;
  // Scanning `own_ids` once is cheaper than making a str for each removed entry, and most cleanups need no scan.
  std::vector<Ref> replaced;
  bool has_scanned = false;
  const Registry::Cleaned cleaned = registry_.cleanup_expired(now, [&](Slot slot) {
    if (!registry_.is_own(slot) && !std::exchange(has_scanned, true)) {
      replaced = owned_elsewhere(own_ids);
    }
    removed.push_back(object_at(slot) != nullptr ? detach_object(slot, copy_of(slot)) : Ref());
  });
  std::erase_if(replaced, [&](const Ref& id) { return slot_of(id.get()) != Registry::kNone; });
  // Forgetting silent nodes may scan all entries, so it is throttled.
  constexpr std::int64_t kScanIntervalUs = 60'000'000;
  if (!removed.empty() || now < last_silent_scan_ || now - last_silent_scan_ > kScanIntervalUs) {
    last_silent_scan_ = now;
    gossip_.forget_silent(registry_, now);
  }
  return {cleaned.expired, std::move(replaced)};
}

bool EntryTable::set_field(EntryObject& entry, std::size_t field, PyObject* value) {
  sync_and_release(entry);
  const Ref id = Ref::steal(text_of(registry_.key(entry.slot).text));
  const std::uint64_t revision = registry_.revision(entry.slot);
  EntryReader reader(options_.naive);
  Refusal refusal = reader.read_change(field, value, registry_.entry(entry.slot).view());
  // Reading the value may have run Python code that changed the entry. The assignment then starts again.
  if (!id || entry.table != this || registry_.revision(entry.slot) != revision) {
    if (!id || Py_EnterRecursiveCall(" while a field of an entry was set") != 0) {
      return false;
    }
    const int set = PyObject_SetAttr(reinterpret_cast<PyObject*>(&entry), field_name(field), value);
    Py_LeaveRecursiveCall();
    return set == 0;
  }
  refusal = refusal == Refusal::none ? registry::check(reader.view(), options_.registry.limits) : refusal;
  if (refusal == Refusal::none && field == field_entity_id &&
      reader.view().entity_id != registry_.key(entry.slot).text) {
    PyErr_SetString(PyExc_ValueError, "the id of a stored entry cannot be changed");
    return false;
  }
  if (refusal != Refusal::none) {
    raise_refused(refusal, id.get());
    return false;
  }
  if (field == field_last_heartbeat) {
    registry_.set_last_heartbeat(entry.slot, reader.view().last_heartbeat);
  } else if (field == field_version) {
    registry_.set_version(entry.slot, reader.view().version);
  } else if (field == field_signature || field >= kV12Fields) {
    registry_.replace(entry.slot, reader.view());  // signs the entry as it is; a new HLC would void the signature
  } else {
    replace(entry.slot, reader.view());
  }
  if (field == field_capabilities) {
    Py_CLEAR(entry.capabilities);
  } else if (field == field_vector_clock) {
    Py_CLEAR(entry.clock);
  }
  return true;
}

}  // namespace peercore::bindings
