// What an EntryTable answers, and the digest that it keeps for that.
#include <algorithm>

#include "registry/entry_table.hpp"

namespace peercore::bindings {

using registry::OrderedSlots;
using registry::Registry;

PyObject* EntryTable::get(PyObject* id, std::int64_t now) {
  KeyView key;
  const Slot slot = key_of_text(id, key) ? registry_.find(key) : Registry::kNone;
  if (slot == Registry::kNone || !registry_.is_visible(slot, now)) {
    Py_RETURN_NONE;
  }
  Ref object = object_of(slot);
  return object || PyErr_Occurred() != nullptr ? object.release() : Py_NewRef(Py_None);  // it may have gone meanwhile
}

PyObject* EntryTable::stored(PyObject* id) {
  KeyView key;
  const Slot slot = key_of_text(id, key) ? registry_.find(key) : Registry::kNone;
  return slot == Registry::kNone ? nullptr : object_of(slot).release();
}

PyObject* EntryTable::live(PyObject* id) {
  KeyView key;
  const Slot slot = key_of_text(id, key) ? registry_.find(key) : Registry::kNone;
  return slot == Registry::kNone ? nullptr : live_object_of(slot).release();
}

PyObject* EntryTable::find(PyObject* capability, std::int64_t now) {
  sync();
  std::string_view text;
  const OrderedSlots* slots = view_of_text(capability, text) ? registry_.with_capability(text) : nullptr;
  if (slots == nullptr) {
    return PyList_New(0);
  }
  std::vector<Found> found;
  found.reserve(slots->size());
  for (const OrderedSlots::Item& item : slots->items()) {
    if (item.slot != OrderedSlots::kErased && registry_.is_visible(item.slot, now)) {
      found.push_back({item.slot, item.order});
    }
  }
  return list_of_objects(found);
}

PyObject* EntryTable::all(std::int64_t now) {
  std::vector<Found> found = collect(registry_.slots());
  std::erase_if(found, [&](const Found& each) { return !registry_.is_visible(each.slot, now); });
  return list_of_objects(found);
}

PyObject* EntryTable::ids() {
  const std::vector<Found> found = collect(registry_.slots());
  Ref list = Ref::steal(PyList_New(0));
  for (const Found& each : found) {
    PyObject* id = list && still_there(each) ? id_object(each.slot) : nullptr;
    if (!list || (id != nullptr && PyList_Append(list.get(), id) < 0) || PyErr_Occurred() != nullptr) {
      return nullptr;
    }
  }
  return list.release();
}

PyObject* EntryTable::since(PyObject* versions, std::int64_t now) {
  if (!PyDict_Check(versions)) {
    PyErr_Format(PyExc_TypeError, "versions must be a dict, not %.200s", Py_TYPE(versions)->tp_name);
    return nullptr;
  }
  std::vector<Found> found;
  for (const Found& each : collect(registry_.slots())) {
    if (!still_there(each) || registry_.is_expired(each.slot, now)) {
      continue;
    }
    PyObject* id = id_object(each.slot);
    PyObject* known = id != nullptr ? PyDict_GetItemWithError(versions, id) : nullptr;
    if (known == nullptr && PyErr_Occurred() != nullptr) {
      return nullptr;
    }
    if (known != nullptr) {
      int overflow = 0;
      const long long version = PyLong_AsLongLongAndOverflow(known, &overflow);
      if (version == -1 && PyErr_Occurred() != nullptr) {
        return nullptr;
      }
      if (overflow > 0 || (overflow == 0 && still_there(each) && registry_.entry(each.slot).version() <= version)) {
        continue;
      }
    }
    found.push_back(each);
  }
  return list_of_objects(found);
}

// ---- the digest, kept as a dict from call to call

void EntryTable::drop_from_digest(Slot slot) {
  if (digest_ && slot < in_digest_.size() && in_digest_[slot]) {
    in_digest_[slot] = false;
    if (PyDict_DelItem(digest_.get(), ids_[slot]) < 0) {
      PyErr_Clear();
    }
  }
}

bool EntryTable::refresh_digest(std::int64_t now) {
  std::vector<Slot> changed;
  if (!digest_ || now < digest_time_ || !registry_.tracks_changes()) {
    registry_.track_changes();
    static_cast<void>(registry_.take_changes());
    digest_ = Ref::steal(PyDict_New());
    in_digest_.clear();
    for (const Found& each : collect(registry_.slots())) {
      changed.push_back(each.slot);
    }
  } else {
    changed = registry_.take_changes();
    registry_.sweep_expired(now, [&](Slot slot) { changed.push_back(slot); });
  }
  digest_time_ = now;
  for (const Slot slot : changed) {
    if (!digest_ || !registry_.occupied(slot) || registry_.is_expired(slot, now)) {
      drop_from_digest(slot);
      continue;
    }
    PyObject* id = id_object(slot);
    const Ref version = Ref::steal(PyLong_FromLongLong(registry_.entry(slot).version()));
    if (id == nullptr || !version || PyDict_SetItem(digest_.get(), id, version.get()) < 0) {
      return false;
    }
    if (slot >= in_digest_.size()) {
      in_digest_.resize(std::max<std::size_t>(slot + 1, 2 * in_digest_.size()));
    }
    in_digest_[slot] = true;
  }
  return digest_ && PyErr_Occurred() == nullptr;
}

PyObject* EntryTable::digest(std::int64_t now) { return refresh_digest(now) ? PyDict_Copy(digest_.get()) : nullptr; }

}  // namespace peercore::bindings
