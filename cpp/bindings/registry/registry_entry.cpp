#include "registry/registry_entry.hpp"

#include <array>
#include <numeric>

#include "base/errors.hpp"
#include "base/registration.hpp"
#include "peercore/crdt/join.hpp"
#include "registry/entry_table.hpp"

namespace peercore::bindings {
namespace {

// The closure of a getter and setter: the address of the field's number.
void* closure_of(std::size_t field) noexcept {
  static std::array<std::size_t, kEntryFields> numbers = [] {
    std::array<std::size_t, kEntryFields> all{};
    std::iota(all.begin(), all.end(), 0);
    return all;
  }();
  return &numbers[field];
}

void free_values(PyObject** values) {
  if (values != nullptr) {
    for (std::size_t i = 0; i < kEntryFields; ++i) {
      Py_XDECREF(values[i]);
    }
    PyMem_Free(values);
  }
}

// From a core entry to Python values: what a plain dataclass would hold.
bool ensure_values(EntryObject& entry) {
  if (entry.values != nullptr) {
    return true;
  }
  auto** values = static_cast<PyObject**>(PyMem_Calloc(kEntryFields, sizeof(PyObject*)));
  if (values == nullptr) {
    PyErr_NoMemory();
    return false;
  }
  if (entry.own != nullptr) {
    const crdt::Entry content(entry.own->view());  // a copy: Python code may change the original
    for (std::size_t i = 0; i < kEntryFields; ++i) {
      PyObject* held = i == field_capabilities ? entry.capabilities : i == field_vector_clock ? entry.clock : nullptr;
      values[i] = held != nullptr ? Py_NewRef(held) : value_of(content.view(), i);
      if (values[i] == nullptr) {
        free_values(values);
        return false;
      }
    }
    if (entry.values != nullptr) {  // Python code ran meanwhile and changed the entry
      free_values(values);
      return true;
    }
  }
  entry.values = values;
  delete std::exchange(entry.own, nullptr);
  Py_CLEAR(entry.capabilities);
  Py_CLEAR(entry.clock);
  return true;
}

// ---- attributes

std::uint64_t revision_of(const EntryObject& entry) noexcept {
  return entry.table != nullptr ? entry.table->core().revision(entry.slot) : 0;
}

PyObject* held_part(EntryObject& entry, std::size_t field, const crdt::EntryView& view) {
  PyObject*& part = field == field_capabilities ? entry.capabilities : entry.clock;
  if (part == nullptr) {
    const std::uint64_t revision = revision_of(entry);
    const crdt::Entry content(view);  // a copy: Python code may change the original
    PyObject* made = value_of(content.view(), field);
    if (made == nullptr || part != nullptr || !core_view(entry) || revision_of(entry) != revision) {
      return made;  // Python code ran meanwhile and changed the entry
    }
    part = made;
    if (entry.table != nullptr) {
      entry.table->watch_parts(entry);
    }
  }
  return Py_NewRef(part);
}

PyObject* get_field(PyObject* self, void* closure) {
  EntryObject& entry = *as_entry(self);
  const std::size_t field = *static_cast<const std::size_t*>(closure);
  if (const auto view = core_view(entry)) {
    return field == field_capabilities || field == field_vector_clock ? held_part(entry, field, *view)
                                                                      : value_of(*view, field);
  }
  PyObject* value = entry.values != nullptr ? entry.values[field] : nullptr;
  if (value == nullptr && field >= kV12Fields) {
    return Py_NewRef(Py_None);
  }
  if (value == nullptr) {
    PyErr_SetObject(PyExc_AttributeError, field_name(field));
    return nullptr;
  }
  return Py_NewRef(value);
}

int set_field(PyObject* self, PyObject* value, void* closure) {
  EntryObject& entry = *as_entry(self);
  const std::size_t field = *static_cast<const std::size_t*>(closure);
  if (value == nullptr && field < kV12Fields) {
    PyErr_Format(PyExc_AttributeError, "the field %U cannot be deleted", field_name(field));
    return -1;
  }
  if (entry.table != nullptr) {
    return entry.table->set_field(entry, field, value != nullptr ? value : Py_None) ? 0 : -1;
  }
  if (!ensure_values(entry)) {
    return -1;
  }
  Py_XINCREF(value);
  Py_XSETREF(entry.values[field], value);
  return 0;
}

}  // namespace

bool EntryObject::init() { return ensure_values(*this); }

int EntryObject::traverse(visitproc visit, void* arg) const {
  for (std::size_t i = 0; values != nullptr && i < kEntryFields; ++i) {
    Py_VISIT(values[i]);
  }
  return 0;
}

void EntryObject::clear() {
  for (std::size_t i = 0; values != nullptr && i < kEntryFields; ++i) {
    Py_CLEAR(values[i]);
  }
  if (table == nullptr) {
    clear_references(*this);
  }
}

// A stored entry is kept by its table, so only detached ones come here.
void EntryObject::destroy() {
  free_values(std::exchange(values, nullptr));
  delete std::exchange(own, nullptr);
}

std::optional<crdt::EntryView> core_view(const EntryObject& entry) {
  if (entry.table != nullptr) {
    return entry.table->core().entry(entry.slot).view();
  }
  return entry.own != nullptr ? std::optional(entry.own->view()) : std::nullopt;
}

PyObject* new_entry() {
  PyTypeObject* type = registry_types().entry;
  return type->tp_alloc(type, 0);
}

PyObject* new_entry(const crdt::EntryView& view, std::uint64_t id_hash) {
  auto content = std::make_unique<crdt::Entry>(view);  // first, since it may throw
  PyObject* entry = new_entry();
  if (entry != nullptr) {
    detach(*as_entry(entry), std::move(content), id_hash);
  }
  return entry;
}

void detach(EntryObject& entry, std::unique_ptr<crdt::Entry> own, std::uint64_t id_hash) noexcept {
  entry.table = nullptr;
  entry.own = own.release();
  entry.id_hash = id_hash;
}

void attach(EntryObject& entry, EntryTable& table, std::uint32_t slot) {
  entry.table = &table;
  entry.slot = slot;
  PyObject** values = std::exchange(entry.values, nullptr);
  const Ref capabilities = Ref::steal(std::exchange(entry.capabilities, nullptr));
  const Ref clock = Ref::steal(std::exchange(entry.clock, nullptr));
  delete std::exchange(entry.own, nullptr);
  free_values(values);
}

bool list_agrees(const EntryObject& entry, const crdt::TextList& texts) {
  PyObject* const list = entry.capabilities;
  if (PyList_GET_SIZE(list) != static_cast<Py_ssize_t>(texts.size())) {
    return false;
  }
  Py_ssize_t at = 0;
  std::string_view item;
  for (const std::string_view text : texts) {
    if (!view_of_text(PyList_GET_ITEM(list, at++), item) || !same_text(item, text)) {
      return false;
    }
  }
  return true;
}

bool parts_agree(const EntryObject& entry, const crdt::EntryView& view, EntryReader& reader) {
  if (!has_parts(entry) || (entry.clock == nullptr && list_agrees(entry, view.capabilities))) {
    return true;
  }
  return reader.read_parts(entry.capabilities, entry.clock, view) != registry::Refusal::none ||
         (reader.view().capabilities == view.capabilities && reader.view().clock == view.clock);
}

bool drop_unshared_parts(EntryObject& entry) {
  if (entry.capabilities != nullptr && Py_REFCNT(entry.capabilities) == 1) {
    Py_CLEAR(entry.capabilities);
  }
  if (entry.clock != nullptr && Py_REFCNT(entry.clock) == 1) {
    const Ref clocks = Ref::steal(PyObject_GetAttrString(entry.clock, "clocks"));
    PyErr_Clear();
    // One reference is the clock's own, one is `clocks`.
    if (!clocks || Py_REFCNT(clocks.get()) <= 2) {
      Py_CLEAR(entry.clock);
    }
  }
  return entry.capabilities == nullptr && entry.clock == nullptr;
}

PyObject* entry_to_wire(EntryObject& entry, bool with_key) {
  if (entry.table != nullptr) {
    entry.table->sync(entry);
  }
  EntryReader reader(NaiveTime::as_utc);
  if (entry.table == nullptr && (!core_view(entry) || !parts_agree(entry, *core_view(entry), reader))) {
    if (!ensure_values(entry)) {
      return nullptr;
    }
    if (reader.read_values(entry.values) != registry::Refusal::none) {
      Py_RETURN_NONE;
    }
    reader.hold();
    return wire_dict(reader.view(), entry.values[field_capabilities], with_key);
  }
  const Ref list = Ref::steal(get_field(reinterpret_cast<PyObject*>(&entry), closure_of(field_capabilities)));
  const auto view = core_view(entry);
  if (list && !view) {  // a finalizer has assigned to the entry meanwhile
    Py_RETURN_NONE;
  }
  return list && view ? wire_dict(crdt::Entry(*view).view(), list.get(), with_key) : nullptr;
}

PyObject* entry_from_wire(PyObject* wire) {
  EntryReader reader(NaiveTime::as_utc);
  if (reader.read_wire(wire) != registry::Refusal::none || !reader.keeps_clock()) {
    Py_RETURN_NONE;
  }
  return new_entry(reader.view(), reader.id().hash);
}

PyObject* join_entries(PyObject* first, PyObject* second, bool v1_2) {
  EntryReader mine(NaiveTime::as_utc);
  EntryReader theirs(NaiveTime::as_utc);
  for (const auto& [reader, object] : {std::pair(&mine, first), std::pair(&theirs, second)}) {
    if (const registry::Refusal refusal = reader->read_object(object); refusal != registry::Refusal::none) {
      raise_refused(refusal, object);
      return nullptr;
    }
  }
  const crdt::Joined joined = crdt::join(mine.view(), theirs.view());
  const crdt::Winner winner = v1_2 ? crdt::v1_2_winner(mine.view(), theirs.view()) : joined.winner;
  if (winner == crdt::Winner::both) {
    return new_entry(joined.view);
  }
  return Py_NewRef(winner == crdt::Winner::mine ? first : second);
}

bool register_registry_entry(PyObject* module) {
  intern_field_names();
  std::array<PyGetSetDef, kEntryFields> getters{};
  for (std::size_t i = 0; i < kEntryFields; ++i) {
    getters[i] = {kFieldNames[i].data(), Guarded<get_field>::call, Guarded<set_field, -1>::call, nullptr,
                  closure_of(i)};
  }
  std::array<const char*, kV12Fields> names{};
  for (std::size_t i = 0; i < names.size(); ++i) {
    names[i] = PyUnicode_AsUTF8(field_name(i));
  }
  return prepare_entry_reader() &&
         add_type<EntryObject>(module, {.name = "peercore._core.RegistryEntry",
                                        .doc = "The fields of a registry's entry.",
                                        .create = new_object<EntryObject>,
                                        .getters = getters}) &&
         set_descriptors_aside(module, "ENTRY_FIELDS", python_type<EntryObject>, names);
}

}  // namespace peercore::bindings
