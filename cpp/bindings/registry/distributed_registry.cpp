// The base of DistributedRegistry: where its native methods find the table.
#include <array>
#include <cstddef>

#include "base/errors.hpp"
#include "base/native_method.hpp"
#include "base/registration.hpp"
#include "peercore/base/clock.hpp"
#include "registry/entry_table.hpp"

namespace peercore::bindings {
namespace {

struct RegistryObject {
  PyObject_HEAD
  PyObject* table;   ///< an EntryTable, or null before __init__
  EntryTable* core;  ///< of `table`
  char direct;       ///< no validator and no custom clock, so `merge_entry` can call the table

  auto references() noexcept { return std::array{&table}; }
};

RegistryObject* as_registry(PyObject* object) noexcept { return reinterpret_cast<RegistryObject*>(object); }

Step merge_entry(NativeCall& call, PyObject** result) {
  const RegistryObject& self = *as_registry(call.self);
  const auto [entry] = call.first<1>();
  if (self.direct == 0 || self.table == nullptr) {
    return Step::delegate;
  }
  // The coarse clock is enough: merges compare the time with bounds of many seconds.
  *result = Py_NewRef(self.core->merge(entry, SystemClock::coarse_wall().count()) ? Py_True : Py_False);
  return Step::returned;
}

constexpr NativeOperation kMerge{
    .name = "distributed_registry.merge_entry",
    .run = merge_entry,
    .parameters = {"entry"},
    .required = 1,
    .positional = 1,
    .synchronous = true,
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

// The router asks for each job.
PyObject* count_listing_changes(PyObject* self, PyObject* /*unused*/) {
  const RegistryObject& registry = *as_registry(self);
  if (registry.table == nullptr) {
    return PyLong_FromLong(0);
  }
  registry.core->sync();
  return PyLong_FromUInt64(registry.core->core().listing_changes());
}

PyMethodDef methods[] = {{"_count_listing_changes", Guarded<count_listing_changes>::call, METH_NOARGS,
                          "Return how often an agent has come, gone, moved or changed its capabilities."}};
PyMemberDef members[] = {{"_direct", T_BOOL, offsetof(RegistryObject, direct), 0, nullptr}};
PyGetSetDef getters[] = {{"_table", get_table, set_table, nullptr, nullptr}};

}  // namespace

bool register_distributed_registry(PyObject* module) {
  add_operations<RegistryObject>({&kMerge});
  return add_type<RegistryObject>(module, {.name = "peercore._core.DistributedRegistry",
                                           .doc = "Native base of DistributedRegistry.",
                                           .methods = methods,
                                           .members = members,
                                           .getters = getters});
}

}  // namespace peercore::bindings
