#include "registry/registry_entry.hpp"

#include <algorithm>
#include <array>
#include <numeric>

#include "base/errors.hpp"
#include "base/registration.hpp"
#include "peercore/crdt/join.hpp"
#include "registry/entry_table.hpp"

namespace peercore::bindings {
namespace {

PyTypeObject* base_type_ = nullptr;

// What getters and setters are told: the address of the field's number.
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

PyObject** no_values() { return static_cast<PyObject**>(PyMem_Calloc(kEntryFields, sizeof(PyObject*))); }

// From a core entry to Python values: what a plain dataclass would hold.
bool unfold(EntryObject& entry) {
  if (entry.values != nullptr) {
    return true;
  }
  PyObject** values = no_values();
  if (values == nullptr) {
    PyErr_NoMemory();
    return false;
  }
  if (entry.own != nullptr) {
    const crdt::Entry content(entry.own->view());  // whose bytes stay where they are, whatever Python code runs
    for (std::size_t i = 0; i < kEntryFields; ++i) {
      PyObject* held = i == field_capabilities ? entry.capabilities : i == field_vector_clock ? entry.clock : nullptr;
      values[i] = held != nullptr ? Py_NewRef(held) : value_of(content.view(), i);
      if (values[i] == nullptr) {
        free_values(values);
        return false;
      }
    }
    if (entry.values != nullptr) {  // Python code ran and was here first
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
    const bool first = !has_parts(entry);
    const std::uint64_t revision = revision_of(entry);
    const crdt::Entry content(view);  // whose bytes stay where they are, whatever Python code runs
    PyObject* made = value_of(content.view(), field);
    if (made == nullptr || part != nullptr || !core_view(entry) || revision_of(entry) != revision) {
      return made;  // Python code ran and was here first
    }
    part = made;
    if (first && entry.table != nullptr) {
      entry.table->note_loose(entry);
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
  if (!unfold(entry)) {
    return -1;
  }
  Py_XINCREF(value);
  Py_XSETREF(entry.values[field], value);
  return 0;
}

// ---- methods

// None: Python makes the dict, of values that the wire cannot carry unchanged.
PyObject* plain_dict(PyObject* self) { return PyObject_CallMethod(self, "_plain_dict", nullptr); }

bool read_with_key(PyObject* const* arguments, Py_ssize_t count, PyObject* keywords, bool& with_key) {
  const Py_ssize_t named = keywords != nullptr ? PyTuple_GET_SIZE(keywords) : 0;
  if (count > 0 || named > 1 ||
      (named == 1 && PyUnicode_Compare(PyTuple_GET_ITEM(keywords, 0), field_name(field_public_key)) != 0)) {
    PyErr_SetString(PyExc_TypeError, "to_dict() takes no argument but the keyword public_key");
    return false;
  }
  const int truth = named == 1 ? PyObject_IsTrue(arguments[0]) : 1;
  with_key = truth == 1;
  return truth >= 0;
}

PyObject* to_dict(PyObject* self, PyObject* const* arguments, Py_ssize_t count, PyObject* keywords) {
  EntryObject& entry = *as_entry(self);
  bool with_key = true;
  if (!read_with_key(arguments, count, keywords, with_key)) {
    return nullptr;
  }
  if (entry.table != nullptr) {
    entry.table->sync(entry);
  }
  if (entry.table == nullptr) {
    EntryReader reader(NaiveTime::as_utc);
    if (!core_view(entry) || !parts_agree(entry, *core_view(entry), reader)) {
      const registry::Refusal refusal =
          unfold(entry) ? reader.read_values(entry.values) : registry::Refusal::missing_field;
      if (PyErr_Occurred() != nullptr) {
        return nullptr;
      }
      if (refusal != registry::Refusal::none) {
        return plain_dict(self);
      }
      reader.hold();
      return wire_dict(reader.view(), entry.values[field_capabilities], with_key);
    }
  }
  const Ref list = Ref::steal(entry.capabilities != nullptr ? Py_NewRef(entry.capabilities)
                                                            : get_field(self, closure_of(field_capabilities)));
  if (list && entry.table != nullptr && (with_key || !entry.table->core().entry(entry.slot).is_extended())) {
    return entry.table->wire_form(entry, list.get());
  }
  const auto view = core_view(entry);
  return list && view ? wire_dict(crdt::Entry(*view).view(), list.get(), with_key) : nullptr;
}

// None: Python makes the entry, of values that a core entry does not keep as they are.
PyObject* read(PyObject*, PyObject* wire) {
  EntryReader reader(NaiveTime::as_utc);
  if (reader.read_wire(wire) != registry::Refusal::none || !reader.keeps_clock()) {
    Py_RETURN_NONE;
  }
  auto content = std::make_unique<crdt::Entry>(reader.view());
  const std::uint64_t id_hash = reader.id().hash;
  PyObject* entry = new_entry();
  if (entry != nullptr) {
    detach(*as_entry(entry), std::move(content), id_hash);
  }
  return entry;
}

PyObject* merge(PyObject* self, PyObject* const* arguments, Py_ssize_t count) {
  if (count != 2) {
    PyErr_SetString(PyExc_TypeError, "_merge takes two arguments");
    return nullptr;
  }
  EntryReader mine(NaiveTime::as_utc);
  EntryReader theirs(NaiveTime::as_utc);
  for (const auto& [reader, object] : {std::pair(&mine, self), std::pair(&theirs, arguments[0])}) {
    if (const registry::Refusal refusal = reader->read_object(object); refusal != registry::Refusal::none) {
      raise_refused(refusal, object);
      return nullptr;
    }
  }
  const bool v1_2 = PyObject_IsTrue(arguments[1]) == 1;
  const crdt::Joined joined = crdt::join(mine.view(), theirs.view());
  const crdt::Winner winner = v1_2 ? crdt::v1_2_winner(mine.view(), theirs.view()) : joined.winner;
  if (winner != crdt::Winner::both) {
    return Py_NewRef(winner == crdt::Winner::mine ? self : arguments[0]);
  }
  auto content = std::make_unique<crdt::Entry>(joined.view);
  PyObject* entry = new_entry();
  if (entry != nullptr) {
    detach(*as_entry(entry), std::move(content));
  }
  return entry;
}

// ---- the type

PyObject* make(PyTypeObject* type, PyObject*, PyObject*) {
  PyObject* self = type->tp_alloc(type, 0);
  if (self != nullptr) {
    as_entry(self)->values = no_values();
    if (as_entry(self)->values == nullptr) {
      Py_DECREF(self);
      return PyErr_NoMemory();
    }
  }
  return self;
}

int traverse(PyObject* self, visitproc visit, void* arg) {
  EntryObject& entry = *as_entry(self);
  if (entry.values != nullptr) {
    for (std::size_t i = 0; i < kEntryFields; ++i) {
      Py_VISIT(entry.values[i]);
    }
  }
  Py_VISIT(entry.capabilities);
  Py_VISIT(entry.clock);
  Py_VISIT(Py_TYPE(self));
  return 0;
}

int clear(PyObject* self) {
  EntryObject& entry = *as_entry(self);
  if (entry.values != nullptr) {
    for (std::size_t i = 0; i < kEntryFields; ++i) {
      Py_CLEAR(entry.values[i]);
    }
  }
  if (entry.table == nullptr) {
    Py_CLEAR(entry.capabilities);
    Py_CLEAR(entry.clock);
  }
  return 0;
}

// A stored entry is kept by its table, so it comes here only when the table has let go.
void dealloc(PyObject* self) {
  PyTypeObject* type = Py_TYPE(self);
  PyObject_GC_UnTrack(self);
  EntryObject& entry = *as_entry(self);
  free_values(std::exchange(entry.values, nullptr));
  delete std::exchange(entry.own, nullptr);
  Py_CLEAR(entry.capabilities);
  Py_CLEAR(entry.clock);
  type->tp_free(self);
  Py_DECREF(type);
}

PyMethodDef methods[] = {
    {"to_dict", method(Guarded<to_dict>::call), METH_FASTCALL | METH_KEYWORDS,
     "to_dict($self, /, *, public_key=True)\n--\n\n"
     "Return the wire form: v1.2's twelve keys in order, times as ISO 8601, then `public_key` and `signature_v2` if "
     "there are any.\n\n"
     "Source: contract section 2; section 8, \"wire format\"."},
    {"_read", Guarded<read>::call, METH_O | METH_STATIC, "_read(wire): the entry that a dict says; None: ask Python."},
    {"_merge", method(Guarded<merge>::call), METH_FASTCALL, "_merge(other, v1_2): the entry that holds."},
    {nullptr, nullptr, 0, nullptr}};

PyGetSetDef* fields() {
  static std::array<PyGetSetDef, kEntryFields + 1> table{};
  static constexpr std::array<const char*, kEntryFields> kNames = {
      "entity_id", "entity_name", "endpoint", "capabilities", "registered_at", "last_heartbeat", "version",
      "node_id",   "signature",   "status",   "vector_clock", "hlc",           "public_key",     "signature_v2"};
  for (std::size_t i = 0; i < kEntryFields; ++i) {
    table[i] = {kNames[i], Guarded<get_field>::call, Guarded<set_field, -1>::call, nullptr, closure_of(i)};
  }
  return table.data();
}

}  // namespace

PyTypeObject* entry_base_type() noexcept { return base_type_; }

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

namespace {

bool same_texts(PyObject* list, const crdt::TextList& texts) {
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

}  // namespace

bool list_agrees(const EntryObject& entry, const crdt::TextList& texts) {
  return same_texts(entry.capabilities, texts);
}

bool parts_agree(const EntryObject& entry, const crdt::EntryView& view, EntryReader& reader) {
  if (!has_parts(entry) || (entry.clock == nullptr && same_texts(entry.capabilities, view.capabilities))) {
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

namespace {

PyObject* bind(PyObject* /*module*/, PyObject* args) {
  PyObject *entry = nullptr, *vector_clock = nullptr, *active = nullptr, *tombstone = nullptr;
  if (PyArg_ParseTuple(args, "O!OOO:_bind_registry", &PyType_Type, &entry, &vector_clock, &active, &tombstone) == 0) {
    return nullptr;
  }
  RegistryTypes& types = registry_types();
  types.entry = reinterpret_cast<PyTypeObject*>(Py_NewRef(entry));
  types.vector_clock = Py_NewRef(vector_clock);
  types.active = Py_NewRef(active);
  types.tombstone = Py_NewRef(tombstone);
  Py_RETURN_NONE;
}

PyMethodDef functions[] = {{"_bind_registry", bind, METH_VARARGS,
                            "Called once, with RegistryEntry, VectorClock and the two statuses of an entry."},
                           {nullptr, nullptr, 0, nullptr}};

}  // namespace

bool register_registry_entry(PyObject* module) {
  intern_field_names();
  static std::array<PyType_Slot, 9> slots = {{{Py_tp_new, slot(make)},
                                              {Py_tp_dealloc, slot(dealloc)},
                                              {Py_tp_traverse, slot(traverse)},
                                              {Py_tp_clear, slot(clear)},
                                              {Py_tp_methods, methods},
                                              {Py_tp_getset, fields()},
                                              {Py_tp_doc, const_cast<char*>("The fields of a registry's entry.")},
                                              {0, nullptr}}};
  static PyType_Spec spec = {"peercore._core.RegistryEntry", sizeof(EntryObject), 0,
                             Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE | Py_TPFLAGS_HAVE_GC, slots.data()};
  std::array<const char*, kV12Fields> names{};
  for (std::size_t i = 0; i < names.size(); ++i) {
    names[i] = PyUnicode_AsUTF8(field_name(i));
  }
  return prepare_entry_reader() && add_type(module, spec, base_type_) &&
         set_descriptors_aside(module, "ENTRY_FIELDS", base_type_, names) &&
         PyModule_AddFunctions(module, functions) == 0;
}

}  // namespace peercore::bindings
