// `peercore._core.EntryTable`: EntryTable as a Python type.
#include <array>
#include <cmath>
#include <functional>
#include <new>

#include "base/bindings.hpp"
#include "base/errors.hpp"
#include "peercore/crypto/random.hpp"
#include "registry/entry_json.hpp"
#include "registry/entry_table_methods.hpp"
#include "wire/json_writer.hpp"

namespace peercore::bindings {
namespace {

using registry::Refusal;
using registry::Registry;

struct TableObject {
  PyObject_HEAD
  EntryTable* table;
};

PyTypeObject* type_ = nullptr;

// An answer to (argument, now).
template <PyObject* (EntryTable::*Answer)(PyObject*, std::int64_t)>
PyObject* ask(PyObject* self, Arguments arguments, Py_ssize_t count) {
  std::int64_t now = 0;
  return expect(count, 2) && to_us(arguments[1], now) ? (table_of(self).*Answer)(arguments[0], now) : nullptr;
}

// An answer to (now).
template <PyObject* (EntryTable::*Answer)(std::int64_t)>
PyObject* ask_now(PyObject* self, PyObject* seconds) {
  std::int64_t now = 0;
  return to_us(seconds, now) ? (table_of(self).*Answer)(now) : nullptr;
}

// An entry by its id.
template <PyObject* (EntryTable::*Answer)(PyObject*)>
PyObject* entry_of(PyObject* self, PyObject* id) {
  PyObject* entry = (table_of(self).*Answer)(id);
  if (entry == nullptr && PyErr_Occurred() == nullptr) {
    PyErr_SetObject(PyExc_KeyError, id);
  }
  return entry;
}

PyObject* contains(PyObject* self, PyObject* id) {
  KeyView key;
  return PyBool_FromLong(key_of_text(id, key) && table_of(self).core().find(key) != Registry::kNone ? 1 : 0);
}

PyObject* size(PyObject* self, PyObject*) { return PyLong_FromSize_t(table_of(self).core().size()); }
PyObject* ids(PyObject* self, PyObject*) { return table_of(self).ids(); }

PyObject* merge(PyObject* self, Arguments arguments, Py_ssize_t count) {
  std::int64_t now = 0;
  if (!expect(count, 2) || !to_us(arguments[1], now)) {
    return nullptr;
  }
  const int changed = table_of(self).merge(arguments[0], now);
  return changed < 0 ? nullptr : PyBool_FromLong(changed);
}

PyObject* put(PyObject* self, Arguments arguments, Py_ssize_t count) {
  if (!expect(count, 2) || !table_of(self).put(arguments[0], arguments[1])) {
    return nullptr;
  }
  Py_RETURN_NONE;
}

PyObject* remove(PyObject* self, PyObject* id) {
  KeyView key;
  if (!to_key(id, key)) {
    return nullptr;
  }
  if (!table_of(self).remove(key)) {
    PyErr_SetObject(PyExc_KeyError, id);
    return nullptr;
  }
  Py_RETURN_NONE;
}

PyObject* register_local(PyObject* self, Arguments arguments, Py_ssize_t count) {
  std::int64_t now = 0;
  if (!expect(count, 2) || !to_us(arguments[1], now)) {
    return nullptr;
  }
  if (!PyTuple_Check(arguments[0]) || PyTuple_GET_SIZE(arguments[0]) != 4) {
    PyErr_SetString(PyExc_TypeError, "the four fields must be a tuple");
    return nullptr;
  }
  return table_of(self).register_local(arguments[0], now);
}

template <bool (Registry::*Change)(const KeyView&, std::int64_t)>
PyObject* change(PyObject* self, Arguments arguments, Py_ssize_t count) {
  std::int64_t now = 0;
  if (!expect(count, 2) || !to_us(arguments[1], now)) {
    return nullptr;
  }
  EntryTable& table = table_of(self);
  table.sync();
  KeyView key;
  return PyBool_FromLong(key_of_text(arguments[0], key) && (table.core().*Change)(key, now) ? 1 : 0);
}

PyObject* cleanup(PyObject* self, PyObject* seconds) {
  std::int64_t now = 0;
  return to_us(seconds, now) ? PyLong_FromSize_t(table_of(self).cleanup(now)) : nullptr;
}

PyObject* stats(PyObject* self, PyObject* seconds) {
  std::int64_t now = 0;
  if (!to_us(seconds, now)) {
    return nullptr;
  }
  table_of(self).sync();
  const Registry::Stats stats = table_of(self).core().stats(now);
  return Py_BuildValue("(nnnn)", static_cast<Py_ssize_t>(stats.total), static_cast<Py_ssize_t>(stats.local),
                       static_cast<Py_ssize_t>(stats.expired), static_cast<Py_ssize_t>(stats.tombstones));
}

PyObject* rejected(PyObject* self, PyObject*) {
  Ref counts = Ref::steal(PyDict_New());
  for (std::size_t i = 1; counts && i < registry::kRefusals; ++i) {
    const auto refusal = static_cast<Refusal>(i);
    if (const std::uint64_t times = table_of(self).core().refused(refusal); times > 0) {
      const Ref count = Ref::steal(PyLong_FromUnsignedLongLong(times));
      if (!count || PyDict_SetItemString(counts.get(), registry::name_of(refusal), count.get()) < 0) {
        return nullptr;
      }
    }
  }
  return counts.release();
}

PyObject* count_rejected(PyObject* self, PyObject* name) {
  std::string_view text;
  for (std::size_t i = 1; view_of_text(name, text) && i < registry::kRefusals; ++i) {
    const auto refusal = static_cast<Refusal>(i);
    if (text == registry::name_of(refusal)) {
      table_of(self).core().count_refusal(refusal);
      Py_RETURN_NONE;
    }
  }
  PyErr_Format(PyExc_ValueError, "%R is no reason", name);
  return nullptr;
}

// ---- the type

double number_of(const pybind11::dict& options, const char* name) { return options[name].cast<double>(); }
std::int64_t us_of(const pybind11::dict& options, const char* name) {
  return std::llround(number_of(options, name) * 1e6);
}
bool flag_of(const pybind11::dict& options, const char* name) { return options[name].cast<bool>(); }

void read_limits(const pybind11::dict& options, registry::Limits& limits) {
  limits.max_bytes = options["max_bytes"].cast<std::size_t>();
  limits.max_entries = options["max_entries"].cast<std::size_t>();
  limits.max_message_entries = options["max_message_entries"].cast<std::size_t>();
}

EntryTable::Options options_of(const pybind11::dict& given) {
  EntryTable::Options options;
  registry::Config& config = options.registry;
  config.node_id = given["node_id"].cast<std::string>();
  config.merge_policy = flag_of(given, "v1_2_merge") ? registry::MergePolicy::v1_2 : registry::MergePolicy::join;
  config.expire_after_us = us_of(given, "expire_after");
  config.max_drift_us = std::nullopt;
  if (!given["max_clock_drift"].is_none()) {
    config.max_drift_us = us_of(given, "max_clock_drift");
  }
  config.tombstone_ttl_us = us_of(given, "tombstone_ttl");
  config.show_tombstones = flag_of(given, "show_tombstones");
  config.keep_own_expired = flag_of(given, "keep_own_expired");
  config.restart_safe = flag_of(given, "restart_safe");
  read_limits(given, config.limits);
  options.gossip.node_id = config.node_id;
  options.gossip.max_gossip_peers = given["max_gossip_peers"].cast<std::size_t>();
  options.gossip.extended_digest = flag_of(given, "extended_digest");
  options.gossip.bootstrap = given["bootstrap"].cast<std::vector<std::string>>();
  options.naive = flag_of(given, "reject_naive") ? NaiveTime::refused : NaiveTime::as_utc;
  options.copy_on_read = flag_of(given, "copy_on_read");
  options.emit_public_key = flag_of(given, "emit_public_key");
  return options;
}

PyObject* make(PyTypeObject* type, PyObject* arguments, PyObject*) {
  PyObject* given = nullptr;
  if (PyArg_ParseTuple(arguments, "O!:EntryTable", &PyDict_Type, &given) == 0) {
    return nullptr;
  }
  try {
    EntryTable::Options options = options_of(pybind11::reinterpret_borrow<pybind11::dict>(given));
    auto hash_key = crypto::random_hash_key();
    auto valid = options.registry.validate();
    if (!hash_key || !valid) {
      return raise(hash_key ? valid.error() : hash_key.error());
    }
    options.registry.hash_key = options.gossip.hash_key = hash_key.value();
    auto table = std::make_unique<EntryTable>(std::move(options));
    PyObject* self = type->tp_alloc(type, 0);
    if (self != nullptr) {
      reinterpret_cast<TableObject*>(self)->table = table.release();
    }
    return self;
  } catch (pybind11::error_already_set& error) {
    error.restore();
  } catch (const pybind11::cast_error& error) {
    PyErr_SetString(PyExc_TypeError, error.what());
  }
  return nullptr;
}

int traverse(PyObject* self, visitproc visit, void* arg) {
  Py_VISIT(Py_TYPE(self));
  const EntryTable* table = reinterpret_cast<TableObject*>(self)->table;
  return table != nullptr ? table->traverse(visit, arg) : 0;
}

int clear(PyObject* self) {
  if (EntryTable* table = reinterpret_cast<TableObject*>(self)->table) {
    table->clear();
  }
  return 0;
}

void dealloc(PyObject* self) {
  PyTypeObject* type = Py_TYPE(self);
  PyObject_GC_UnTrack(self);
  delete std::exchange(reinterpret_cast<TableObject*>(self)->table, nullptr);
  type->tp_free(self);
  Py_DECREF(type);
}

PyMethodDef* methods() {
  static std::vector<PyMethodDef> table = {
      many<ask<&EntryTable::get>>("get", "get(id, now): the visible entry, or None."),
      many<ask<&EntryTable::find>>("find", "find(capability, now): visible entries in the order of insertion."),
      one<ask_now<&EntryTable::all>>("all", "all(now): visible entries in the order of insertion."),
      many<ask<&EntryTable::since>>("since", "since(versions, now): entries that are missing or older there."),
      one<ask_now<&EntryTable::digest>>("digest", "digest(now): id -> version of all that are not expired."),
      one<entry_of<&EntryTable::stored>>("stored", "stored(id): the entry in whatever state; KeyError."),
      one<entry_of<&EntryTable::live>>("live", "live(id): the same, and what is assigned to it is always stored."),
      one<contains>("contains", "contains(id): whether it is stored."),
      one<size>("size", "Number of stored entries.", METH_NOARGS),
      one<ids>("ids", "All stored ids in the order of insertion.", METH_NOARGS),
      many<merge>("merge", "merge(entry, now): whether the stored state changed."),
      many<put>("put", "put(id, entry): store as it is."),
      one<remove>("remove", "remove(id): KeyError when it is not stored."),
      many<register_local>("register", "register((id, name, endpoint, capabilities), now): the stored entry."),
      many<change<&Registry::unregister_local>>("unregister", "unregister(id, now): whether it is a tombstone now."),
      many<change<&Registry::heartbeat>>("heartbeat", "heartbeat(id, now): whether it is an own entry."),
      one<cleanup>("cleanup", "cleanup(now): number of expired entries removed."),
      one<stats>("stats", "stats(now): (total, local, expired, tombstones)."),
      one<rejected>("rejected", "Reason -> number of refused entries and messages.", METH_NOARGS),
      one<count_rejected>("count_rejected", "count_rejected(reason): one more.")};
  const std::vector<PyMethodDef> more = entry_table_gossip_methods();
  table.insert(table.end(), more.begin(), more.end());
  table.push_back({nullptr, nullptr, 0, nullptr});
  return table.data();
}

}  // namespace

bool is_table(PyObject* object) noexcept { return Py_TYPE(object) == type_; }
EntryTable& table_of(PyObject* object) noexcept { return *reinterpret_cast<TableObject*>(object)->table; }

void register_entry_table(pybind11::module_& module) {
  static std::array<PyType_Slot, 7> slots = {{{Py_tp_new, slot(make)},
                                              {Py_tp_dealloc, slot(dealloc)},
                                              {Py_tp_traverse, slot(traverse)},
                                              {Py_tp_clear, slot(clear)},
                                              {Py_tp_methods, methods()},
                                              {Py_tp_doc, const_cast<char*>("EntryTable(options): a registry's core.")},
                                              {0, nullptr}}};
  static PyType_Spec spec = {"peercore._core.EntryTable", sizeof(TableObject), 0,
                             Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC, slots.data()};
  PyObject* type = PyType_FromSpec(&spec);
  if (type == nullptr) {
    throw pybind11::error_already_set();
  }
  type_ = reinterpret_cast<PyTypeObject*>(type);
  module.attr("EntryTable") = pybind11::reinterpret_borrow<pybind11::object>(type);
  if (PyModule_AddFunctions(module.ptr(), entry_json_functions()) < 0) {
    throw pybind11::error_already_set();
  }
}

}  // namespace peercore::bindings
