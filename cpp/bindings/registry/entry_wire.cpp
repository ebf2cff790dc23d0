#include "registry/entry_wire.hpp"

#include <algorithm>
#include <bit>
#include <new>

#include "registry/registry_values.hpp"

namespace peercore::bindings {
namespace {

struct Shared {
  PyObject* active = PyUnicode_InternFromString("active");
  PyObject* tombstone = PyUnicode_InternFromString("tombstone");
  PyObject* form = PyDict_New();  ///< v1.2's keys: a copy of it has the size that all of them need
};

const Shared& shared() {
  static const Shared kShared = [] {
    Shared made;
    for (std::size_t i = 0; i < kV12Fields; ++i) {
      if (made.form == nullptr || PyDict_SetItem(made.form, field_name(i), Py_None) < 0) {
        throw std::bad_alloc();
      }
    }
    return made;
  }();
  return kShared;
}

PyObject* stamp_list(const crdt::Hlc& stamp) {
  Ref list = Ref::steal(PyList_New(2));
  Ref ms = Ref::steal(PyLong_FromLongLong(stamp.ms));
  Ref counter = Ref::steal(PyLong_FromLongLong(stamp.counter));
  if (!list || !ms || !counter) {
    return nullptr;
  }
  PyList_SET_ITEM(list.get(), 0, ms.release());
  PyList_SET_ITEM(list.get(), 1, counter.release());
  return list.release();
}

bool set(const Ref& dict, std::size_t field, PyObject* value) {
  const Ref owned = Ref::steal(value);
  return owned && PyDict_SetItem(dict.get(), field_name(field), owned.get()) == 0;
}

// All that can be shared among copies: texts and numbers.
Ref plain_form(const crdt::EntryView& view, bool with_key) {
  Ref dict = Ref::steal(PyDict_Copy(shared().form));
  const bool active = view.status == crdt::Status::active;
  const bool made =
      dict && set(dict, field_entity_id, text_of(view.entity_id)) &&
      set(dict, field_entity_name, text_of(view.entity_name)) && set(dict, field_endpoint, text_of(view.endpoint)) &&
      set(dict, field_registered_at, iso_text_of(view.registered_at)) &&
      set(dict, field_last_heartbeat, iso_text_of(view.last_heartbeat)) &&
      set(dict, field_version, PyLong_FromLongLong(view.version)) && set(dict, field_node_id, text_of(view.node_id)) &&
      (!view.is_signed || set(dict, field_signature, text_of(view.signature))) &&
      set(dict, field_status, Py_NewRef(active ? shared().active : shared().tombstone)) &&
      (!with_key || !view.has_public_key || set(dict, field_public_key, text_of(view.public_key))) &&
      (!with_key || !view.is_signed_v2 || set(dict, field_signature_v2, text_of(view.signature_v2)));
  return made ? std::move(dict) : Ref();
}

}  // namespace

PyObject* wire_dict(const crdt::EntryView& view, PyObject* capabilities, bool with_key) {
  Ref dict = plain_form(view, with_key);
  const bool made =
      dict &&
      set(dict, field_capabilities, capabilities != nullptr ? Py_NewRef(capabilities) : list_of(view.capabilities)) &&
      set(dict, field_vector_clock, dict_of(view.clock)) && set(dict, field_hlc, stamp_list(view.hlc));
  return made ? dict.release() : nullptr;
}

PyObject* WireCache::form(std::uint32_t slot, std::uint64_t revision, const crdt::Entry& entry,
                          PyObject* capabilities) {
  if (slot >= items_.size() && items_.size() < kMost) {
    items_.resize(std::min(kMost, std::bit_ceil(std::size_t{slot} + 1)));  // those there keep their places
  }
  const std::size_t place = slot & (items_.size() - 1);
  if (items_[place].revision == revision && items_[place].slot == slot) [[likely]] {
    return copy_of(items_[place], capabilities);
  }
  const crdt::Entry content(entry.view());  // whose bytes stay where they are, whatever Python code runs
  const crdt::EntryView view = content.view();
  Item item{slot, revision, plain_form(view, true), Ref::steal(dict_of(view.clock)), Ref::steal(stamp_list(view.hlc))};
  if (!item.dict || !item.clock || !item.stamp) {
    return nullptr;
  }
  PyObject* copy = copy_of(item, capabilities);
  if (place < items_.size()) {
    std::swap(items_[place], item);  // what was there goes when nothing refers to it any more
  }
  return copy;
}

// Making a dict may run Python code, which may put another item in the place of this one.
PyObject* WireCache::copy_of(const Item& item, PyObject* capabilities) {
  const Ref form = Ref::share(item.dict.get());
  const Ref clock = Ref::share(item.clock.get());
  const Ref stamp = Ref::share(item.stamp.get());
  Ref dict = Ref::steal(PyDict_Copy(form.get()));
  const bool made = dict && set(dict, field_capabilities, Py_NewRef(capabilities)) &&
                    set(dict, field_vector_clock, PyDict_Copy(clock.get())) &&
                    set(dict, field_hlc, PyList_GetSlice(stamp.get(), 0, 2));
  return made ? dict.release() : nullptr;
}

}  // namespace peercore::bindings
