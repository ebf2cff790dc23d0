// `peercore._core.EntryTable`, and the functions behind the methods of RegistryEntry. `now` is in epoch seconds.
//
// A binding must call `sync` first if it makes the core read, send or overwrite an entry's capabilities, vector clock
// or HLC, because a caller may have changed those in place. It need not if it reads only ids, versions, times and
// statuses, or returns entry objects, which show their own changes.
#include <algorithm>
#include <cmath>
#include <random>
#include <span>

#include "peercore/crypto/random.hpp"
#include "registry/gossip_messages.hpp"
#include "wire/json_writer.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using registry::OrderedSlots;
using registry::Refusal;
using registry::Registry;

std::int64_t to_us(double seconds) {
  if (!(std::abs(seconds) < 1e12)) {
    throw py::value_error("the clock must return epoch seconds below 1e12, got " + std::to_string(seconds));
  }
  return std::llround(seconds * 1e6);
}

std::unique_ptr<EntryTable> make_table(const py::dict& given) try {
  const auto flag = [&](const char* name) { return given[name].cast<bool>(); };
  const auto size = [&](const char* name) { return given[name].cast<std::size_t>(); };
  const auto us = [&](const char* name) { return std::llround(given[name].cast<double>() * 1e6); };
  EntryTable::Options options;
  registry::Config& config = options.registry;
  config.node_id = options.gossip.node_id = given["node_id"].cast<std::string>();
  config.hash_key = options.gossip.hash_key = value_or_raise(crypto::random_hash_key());
  config.merge_policy = flag("v1_2_merge") ? registry::MergePolicy::v1_2 : registry::MergePolicy::join;
  config.max_drift_us.reset();
  if (!given["max_clock_drift"].is_none()) {
    config.max_drift_us = us("max_clock_drift");
  }
  config.tombstone_ttl_us = us("tombstone_ttl");
  config.show_tombstones = flag("show_tombstones");
  config.keep_own_expired = flag("keep_own_expired");
  config.restart_safe = flag("restart_safe");
  config.limits.max_bytes = size("max_bytes");
  config.limits.max_entries = size("max_entries");
  config.limits.max_message_entries = size("max_message_entries");
  options.gossip.max_gossip_peers = size("max_gossip_peers");
  options.gossip.extended_digest = flag("extended_digest");
  options.gossip.can_broadcast = flag("can_broadcast");
  options.gossip.bootstrap = given["bootstrap"].cast<std::vector<std::string>>();
  options.naive = flag("reject_naive") ? NaiveTime::refused : NaiveTime::as_utc;
  options.copy_on_read = flag("copy_on_read");
  options.emit_public_key = flag("emit_public_key");
  check(config.validate());
  return std::make_unique<EntryTable>(std::move(options));
} catch (const py::cast_error& error) {
  throw py::type_error(error.what());
}

[[noreturn]] void throw_key_error(py::handle id) {
  PyErr_SetObject(PyExc_KeyError, id.ptr());
  throw py::error_already_set();
}

// ---- queries

py::object get_visible(EntryTable& table, py::handle id, double seconds) {
  const std::int64_t now = to_us(seconds);
  const EntryTable::Slot slot = table.slot_of(id.ptr());
  Ref object = slot != Registry::kNone && table.core().is_visible(slot, now) ? table.object_of(slot) : Ref();
  return object || PyErr_Occurred() != nullptr ? steal_or_raise(object.release()) : py::none();
}

template <Ref (EntryTable::*ObjectOf)(EntryTable::Slot)>
py::object get_stored(EntryTable& table, py::handle id) {
  const EntryTable::Slot slot = table.slot_of(id.ptr());
  Ref object = slot != Registry::kNone ? (table.*ObjectOf)(slot) : Ref();
  if (!object && PyErr_Occurred() == nullptr) {
    throw_key_error(id);
  }
  return steal_or_raise(object.release());
}

std::uint64_t static_fingerprint(EntryTable& table, py::handle id) {
  table.sync_id(id.ptr());
  const EntryTable::Slot slot = table.slot_of(id.ptr());
  if (slot == Registry::kNone) {
    throw_key_error(id);
  }
  return table.core().static_fingerprint(slot);
}

py::object visible_entries(EntryTable& table, const OrderedSlots& slots, std::int64_t now) {
  std::vector<EntryTable::Found> found;
  found.reserve(slots.size());
  for (const OrderedSlots::Item& item : slots.items()) {
    if (item.slot != OrderedSlots::kErased && table.core().is_visible(item.slot, now)) {
      found.push_back({item.slot, item.order});
    }
  }
  return steal_or_raise(table.list_of_objects(found));
}

py::tuple outlook(EntryTable& table, py::handle capability, double now) {
  std::string_view text;
  const auto found =
      view_of_text(capability.ptr(), text) ? table.core().outlook(text, to_us(now)) : Registry::Outlook{};
  return py::make_tuple(static_cast<double>(found.first_expiry_us) / 1e6, found.may_revive);
}

py::object find_by_capability(EntryTable& table, py::handle capability, double seconds) {
  const std::int64_t now = to_us(seconds);
  table.sync();
  std::string_view text;
  const OrderedSlots* slots = view_of_text(capability.ptr(), text) ? table.core().with_capability(text) : nullptr;
  if (slots == nullptr) {
    return py::list();
  }
  // A router asks between two requests, when the entries have left the cache. Their loads should overlap.
  constexpr std::size_t kMaxPrefetched = 16;
  const std::span items(slots->items());
  for (const OrderedSlots::Item& item : items.first(std::min(items.size(), kMaxPrefetched))) {
    if (item.slot != OrderedSlots::kErased) {
      table.prefetch_entry(item.slot);
    }
  }
  return visible_entries(table, *slots, now);
}

py::list stored_ids(EntryTable& table) {
  py::list ids;
  for (const OrderedSlots::Item& item : table.core().slots().items()) {
    if (item.slot != OrderedSlots::kErased) {
      ids.append(table.core().entry(item.slot).entity_id());
    }
  }
  return ids;
}

py::object newer_than(EntryTable& table, py::handle versions, double now) {
  if (!PyDict_Check(versions.ptr())) {
    throw py::type_error(std::string("versions must be a dict, not ") + Py_TYPE(versions.ptr())->tp_name);
  }
  std::vector<EntryTable::Found> found = unexpired(table, to_us(now));
  std::erase_if(found, [&](const EntryTable::Found& each) {
    if (!table.still_there(each)) {
      return true;
    }
    const crdt::Entry& entry = table.core().entry(each.slot);
    const std::int64_t ours = entry.version();
    PyObject* known = PyDict_GetItemWithError(versions.ptr(), py::str(entry.entity_id()).ptr());
    int overflow = 0;
    const long long theirs = known != nullptr ? PyLong_AsLongLongAndOverflow(known, &overflow) : -1;
    if (theirs == -1 && PyErr_Occurred() != nullptr) {
      throw py::error_already_set();
    }
    return overflow > 0 || ours <= theirs;
  });
  return steal_or_raise(table.list_of_objects(found));
}

py::dict refusal_counts(EntryTable& table) {
  py::dict counts;
  for (std::size_t i = 1; i < registry::kRefusals; ++i) {
    if (const std::uint64_t times = table.core().refused(static_cast<Refusal>(i)); times > 0) {
      counts[name_of(static_cast<Refusal>(i))] = times;
    }
  }
  return counts;
}

[[gnu::cold]] void bind_queries(py::class_<EntryTable>& type) {
  type.def("get", get_visible)
      .def("stored", get_stored<&EntryTable::object_of>, "The entry in any state. Raises KeyError.")
      .def("live", get_stored<&EntryTable::live_object_of>, "The same, but never a copy.")
      .def("contains", [](EntryTable& table, py::handle id) { return table.slot_of(id.ptr()) != Registry::kNone; })
      .def("size", [](EntryTable& table) { return table.core().size(); })
      .def("ids", stored_ids)
      .def("static_fingerprint", static_fingerprint,
           "Identifies all fields but heartbeat and version. Raises KeyError.")
      .def("find", find_by_capability)
      .def("outlook", outlook, "When the first entry of `find` expires, and whether a heartbeat could add one.")
      .def("all",
           [](EntryTable& table, double now) { return visible_entries(table, table.core().slots(), to_us(now)); })
      .def("since", newer_than)
      .def("digest", [](EntryTable& table, double now) { return digest_of(table, to_us(now)); })
      .def("wire",
           [](EntryTable& table, double now) {
             table.sync();
             return wire_of(table, unexpired(table, to_us(now)));
           })
      .def("stats",
           [](EntryTable& table, double now) {
             table.sync();  // the counts do not need it, but it frees the parts that callers have dropped
             const Registry::Stats stats = table.core().stats(to_us(now));
             return py::make_tuple(stats.total, stats.local, stats.expired, stats.tombstones);
           })
      .def("rejected", refusal_counts)
      .def("memory_bytes", [](EntryTable& table) { return table.core().memory_bytes(); });
}

// ---- changes

template <bool (Registry::*Change)(const KeyView&, std::int64_t)>
bool change_local(EntryTable& table, py::handle id, double seconds) {
  const std::int64_t now = to_us(seconds);
  table.sync_id(id.ptr());
  KeyView key;
  return key_of_text(id.ptr(), key) && (table.core().*Change)(key, now);
}

void count_rejected(EntryTable& table, const std::string& reason) {
  for (std::size_t i = 1; i < registry::kRefusals; ++i) {
    if (reason == name_of(static_cast<Refusal>(i))) {
      table.core().count_refusal(static_cast<Refusal>(i));
      return;
    }
  }
  throw py::value_error("unknown reason for a rejection: " + reason);
}

py::tuple cleanup(EntryTable& table, double now, const py::dict& own_ids) {
  const EntryTable::Cleaned cleaned = table.cleanup(to_us(now), own_ids.ptr());
  py::list replaced;
  for (const Ref& id : cleaned.replaced) {
    replaced.append(py::handle(id.get()));
  }
  return py::make_tuple(cleaned.expired, replaced);
}

[[gnu::cold]] void bind_changes(py::class_<EntryTable>& type) {
  type.def("merge",
           [](EntryTable& table, py::handle entry, double now) { return table.merge(entry.ptr(), to_us(now)); })
      .def("put",
           [](EntryTable& table, py::handle id, py::handle entry) {
             if (!table.put(id.ptr(), entry.ptr())) {
               throw py::error_already_set();
             }
           })
      .def("remove",
           [](EntryTable& table, py::handle id) {
             const EntryTable::Slot slot = table.slot_of(id.ptr());
             slot != Registry::kNone ? table.remove(slot) : throw_key_error(id);
           })
      .def("register",
           [](EntryTable& table, const std::array<py::object, 4>& fields, double now) {
             return steal_or_raise(table.register_local(
                 {fields[0].ptr(), fields[1].ptr(), fields[2].ptr(), fields[3].ptr()}, to_us(now)));
           })
      .def("unregister", change_local<&Registry::unregister_local>)
      .def("heartbeat", change_local<&Registry::heartbeat>)
      .def("cleanup", cleanup)
      .def("sync", py::overload_cast<>(&EntryTable::sync))
      .def("count_rejected", count_rejected);
}

// ---- gossip

template <auto Method>
py::list gossip_round(EntryTable& table, double now, std::uint64_t seed) {
  table.sync();
  const registry::Gossip::Random random = std::mt19937_64(seed);
  return messages_of(table, (table.gossip().*Method)(table.core(), to_us(now), random), to_us(now));
}

[[gnu::cold]] void bind_gossip(py::class_<EntryTable>& type) {
  // For a plain pointer, pybind11 tries other conversions before it accepts None, which slows every small message.
  type.def("on_gossip",
           [](EntryTable& table, py::handle from, py::handle message, double now,
              std::optional<TrustedHeartbeats*> trusted) {
             return on_gossip(table, from, message, to_us(now), trusted.value_or(nullptr));
           })
      .def("round", gossip_round<&registry::Gossip::round>)
      .def("anti_entropy", gossip_round<&registry::Gossip::anti_entropy>)
      .def("decode", [](EntryTable& table, const py::list& entries, double now,
                        TrustedHeartbeats& trusted) { return decode_entries(table, entries, to_us(now), trusted); })
      .def("nodes",
           [](EntryTable& table) {
             const auto& nodes = table.gossip().known_nodes();
             return std::vector(nodes.begin(), nodes.end());
           })
      .def("note_node",
           [](EntryTable& table, py::handle name, double now) {
             if (std::string_view node; view_of_text(name.ptr(), node)) {
               table.gossip().note_node(node, to_us(now));
             }
           })
      .def("forget_node",
           [](EntryTable& table, py::handle name) {
             if (std::string_view node; view_of_text(name.ptr(), node)) {
               table.gossip().forget_node(node);
             }
           })
      .def("set_max_gossip_peers", [](EntryTable& table, py::handle peers) {
        const std::size_t count = PyLong_AsSize_t(peers.ptr());
        if (PyErr_Occurred() != nullptr) {
          throw py::error_already_set();
        }
        table.gossip().set_max_gossip_peers(count);
      });
}

// ---- this node's clocks

std::pair<std::int64_t, std::int64_t> pair_of(const crdt::Hlc& hlc) { return {hlc.ms, hlc.counter}; }

void set_vector_clock(EntryTable& table, py::handle clocks) {
  EntryReader reader(NaiveTime::as_utc);
  if (const Refusal refusal = reader.read_parts(nullptr, clocks.ptr(), {}); refusal != Refusal::none) {
    throw py::value_error(std::string("invalid vector clock: ") + name_of(refusal));
  }
  table.core().set_vector_clock(reader.view().clock.bytes());
}

[[gnu::cold]] void bind_clocks(py::class_<EntryTable>& type) {
  type.def("hlc", [](EntryTable& table) { return pair_of(table.core().clock().last()); })
      .def("set_hlc",
           [](EntryTable& table, std::int64_t ms, std::int64_t counter) { table.core().clock().set({ms, counter}); })
      .def("merge_hlc", [](EntryTable& table, std::int64_t ms,
                           std::int64_t counter) { return pair_of(table.core().clock().merge_v1_2({ms, counter})); })
      .def("tick", [](EntryTable& table, double now) { return pair_of(table.core().clock().tick(to_us(now) / 1000)); })
      .def("local_version", [](EntryTable& table) { return table.core().local_version(); })
      .def("set_local_version",
           [](EntryTable& table, std::int64_t version) { table.core().set_local_version(version); })
      .def("vector_clock",
           [](EntryTable& table) {
             const std::string copy = table.core().vector_clock();  // making the dict may run Python code
             return steal_or_raise(dict_of({copy, 0}));
           })
      .def("set_vector_clock", set_vector_clock);
}

[[gnu::cold]] void bind_entry_functions(py::module_& module) {
  module.def("_bind_registry", [](py::type entry, py::object vector_clock, py::object active, py::object tombstone) {
    registry_types() = {reinterpret_cast<PyTypeObject*>(entry.release().ptr()), vector_clock.release().ptr(),
                        active.release().ptr(), tombstone.release().ptr()};
  });
  module.def("entry_to_wire", [](py::handle entry, bool with_key) {
    if (!is_entry(entry.ptr())) {
      throw py::type_error(std::string("expected a RegistryEntry, not ") + Py_TYPE(entry.ptr())->tp_name);
    }
    return steal_or_raise(entry_to_wire(*as_entry(entry.ptr()), with_key));
  });
  module.def("entry_from_wire", [](py::handle wire) { return steal_or_raise(entry_from_wire(wire.ptr())); });
  module.def("join_entries", [](py::handle first, py::handle second, bool v1_2) {
    return steal_or_raise(join_entries(first.ptr(), second.ptr(), v1_2));
  });
  module.def(
      "wire_json",
      [](py::handle value) {
        Ref text = json_text(value.ptr());
        return text ? steal_or_raise(text.release()) : py::none();
      },
      "JSON text as json.dumps writes it; None for values that only Python's encoder knows.");
}

}  // namespace

EntryTable* table_of(PyObject* object) {
  return py::isinstance<EntryTable>(object) ? py::handle(object).cast<EntryTable*>() : nullptr;
}

[[gnu::cold]] void register_entry_table(py::module_& module) {
  py::class_<TrustedHeartbeats>(module, "TrustedHeartbeats", py::is_final())
      .def(py::init<const std::optional<py::list>&>())
      .def_property_readonly("renewed", &TrustedHeartbeats::renewed);
  // Entries can reference their registry, so the collector has to see them.
  py::class_<EntryTable> type(module, "EntryTable", py::custom_type_setup(&enable_gc<EntryTable>), py::is_final());
  type.def(py::init(&make_table));
  bind_queries(type);
  bind_changes(type);
  bind_gossip(type);
  bind_clocks(type);
  bind_entry_functions(module);
}

}  // namespace peercore::bindings
