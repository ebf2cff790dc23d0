// The base of DistributedRegistry: where its native methods find the table.
#include <array>
#include <cstddef>

#include "base/errors.hpp"
#include "base/native_method.hpp"
#include "base/registration.hpp"
#include "peercore/base/clock.hpp"
#include "registry/entry_table.hpp"

#include <structmember.h>  // needs Python.h before it

namespace peercore::bindings {
namespace {

struct RegistryObject {
  PyObject_HEAD
  PyObject* table;   ///< an EntryTable, or null before __init__
  EntryTable* core;  ///< of `table`
  char direct;       ///< no validator and no custom clock, so `merge_entry` can call the table
};

PyTypeObject* type_ = nullptr;

PyTypeObject* registry_type() { return type_; }
RegistryObject* as_registry(PyObject* object) noexcept { return reinterpret_cast<RegistryObject*>(object); }

Step merge_entry(PyObject* const* arguments, PyObject** result) {
  const RegistryObject& self = *as_registry(arguments[0]);
  if (self.direct == 0 || self.table == nullptr) {
    return Step::delegate;
  }
  // The coarse clock is enough: merges compare the time with bounds of many seconds.
  *result = Py_NewRef(self.core->merge(arguments[1], SystemClock::coarse_wall().count()) ? Py_True : Py_False);
  return Step::returned;
}

constexpr NativeOperation kMerge{
    .name = "distributed_registry.merge_entry",
    .run = merge_entry,
    .self_type = registry_type,
    .parameters = {"entry"},
    .required = 1,
    .positional = 1,
    .plain = true,
};

int set_table(PyObject* self, PyObject* value, void*) {
  EntryTable* const core = value != nullptr ? table_of(value) : nullptr;
  if (core == nullptr) {
    PyErr_SetString(PyExc_TypeError, "_table must be an EntryTable");
    return -1;
  }
  as_registry(self)->core = core;
  Py_XSETREF(as_registry(self)->table, Py_NewRef(value));
  return 0;
}

PyObject* get_table(PyObject* self, void*) {
  PyObject* table = as_registry(self)->table;
  if (table == nullptr) {
    PyErr_SetString(PyExc_AttributeError, "_table");
  }
  return Py_XNewRef(table);
}

int traverse(PyObject* self, visitproc visit, void* arg) {
  Py_VISIT(as_registry(self)->table);
  Py_VISIT(Py_TYPE(self));
  return 0;
}

int clear(PyObject* self) {
  Py_CLEAR(as_registry(self)->table);
  return 0;
}

void dealloc(PyObject* self) {
  PyTypeObject* type = Py_TYPE(self);
  PyObject_GC_UnTrack(self);
  clear(self);
  type->tp_free(self);
  Py_DECREF(type);
}

std::array<PyMemberDef, 2> members = {
    {{"_direct", T_BOOL, offsetof(RegistryObject, direct), 0, nullptr}, {nullptr, 0, 0, 0, nullptr}}};
std::array<PyGetSetDef, 2> attributes = {
    {{"_table", get_table, set_table, nullptr, nullptr}, {nullptr, nullptr, nullptr, nullptr, nullptr}}};

}  // namespace

bool register_distributed_registry(PyObject* module) {
  static std::array<PyType_Slot, 7> slots = {{{Py_tp_dealloc, slot(dealloc)},
                                              {Py_tp_traverse, slot(traverse)},
                                              {Py_tp_clear, slot(clear)},
                                              {Py_tp_members, members.data()},
                                              {Py_tp_getset, attributes.data()},
                                              {Py_tp_doc, const_cast<char*>("Native base of DistributedRegistry.")},
                                              {0, nullptr}}};
  static PyType_Spec spec = {"peercore._core.DistributedRegistry", sizeof(RegistryObject), 0,
                             Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE | Py_TPFLAGS_HAVE_GC, slots.data()};
  add_operation(kMerge);
  return add_type(module, spec, type_);
}

}  // namespace peercore::bindings
