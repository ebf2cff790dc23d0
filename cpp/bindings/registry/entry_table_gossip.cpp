// The methods of `peercore._core.EntryTable` that have to do with gossip, wire forms and stamps.
#include <array>
#include <functional>

#include "registry/entry_json.hpp"
#include "registry/entry_table_methods.hpp"
#include "wire/json_writer.hpp"

namespace peercore::bindings {
namespace {

using registry::Refusal;
using registry::Registry;

PyObject* on_gossip(PyObject* self, Arguments arguments, Py_ssize_t count) {
  std::int64_t now = 0;
  return expect(count, 3) && to_us(arguments[2], now) ? table_of(self).on_gossip(arguments[0], arguments[1], now)
                                                      : nullptr;
}

// SplitMix64 (Steele et al., 2014): the seed comes from the caller, so that a run can be repeated.
class Numbers {
 public:
  explicit Numbers(std::uint64_t seed) : state_(seed) {}
  std::uint64_t operator()() noexcept {
    std::uint64_t z = (state_ += 0x9e3779b97f4a7c15U);
    z = (z ^ (z >> 30U)) * 0xbf58476d1ce4e5b9U;
    z = (z ^ (z >> 27U)) * 0x94d049bb133111ebU;
    return z ^ (z >> 31U);
  }

 private:
  std::uint64_t state_;
};

using Turn = std::vector<registry::Gossip::Effect> (registry::Gossip::*)(Registry&, std::int64_t,
                                                                         const std::function<std::uint64_t()>&);

template <Turn Method>
PyObject* turn(PyObject* self, Arguments arguments, Py_ssize_t count) {
  std::int64_t now = 0;
  if (!expect(count, 2) || !to_us(arguments[0], now)) {
    return nullptr;
  }
  const std::uint64_t seed = PyLong_AsUnsignedLongLongMask(arguments[1]);
  if (PyErr_Occurred() != nullptr) {
    return nullptr;
  }
  EntryTable& table = table_of(self);
  table.sync();
  return table.messages((table.gossip().*Method)(table.core(), now, Numbers(seed)), now);
}

PyObject* decode(PyObject* self, PyObject* entries) {
  EntryTable& table = table_of(self);
  Ref list = Ref::steal(PyList_New(0));
  const auto most = static_cast<Py_ssize_t>(table.options().registry.limits.max_message_entries);
  EntryReader reader(table.options().naive);
  for (Py_ssize_t i = 0; list && PyList_Check(entries) && i < PyList_GET_SIZE(entries); ++i) {
    if (i >= most) {
      table.core().count_refusal(Refusal::too_many_entries);
      break;
    }
    const Ref item = Ref::share(PyList_GET_ITEM(entries, i));
    Refusal refusal = reader.read_wire(item.get());
    refusal = refusal == Refusal::none ? registry::check(reader.view(), table.options().registry.limits) : refusal;
    if (refusal != Refusal::none) {
      table.core().count_refusal(refusal);
      continue;
    }
    auto content = std::make_unique<crdt::Entry>(reader.view());
    const std::uint64_t id_hash = reader.id().hash;
    const Ref entry = Ref::steal(new_entry());
    if (!entry) {
      return nullptr;
    }
    detach(*as_entry(entry.get()), std::move(content), id_hash);
    if (PyList_Append(list.get(), entry.get()) < 0) {
      return nullptr;
    }
  }
  return list.release();
}

PyObject* nodes(PyObject* self, PyObject*) {
  Ref list = Ref::steal(PyList_New(0));
  for (const std::string& node : table_of(self).gossip().known_nodes()) {
    const Ref name = Ref::steal(text_of(node));
    if (!list || !name || PyList_Append(list.get(), name.get()) < 0) {
      return nullptr;
    }
  }
  return list.release();
}

PyObject* note_node(PyObject* self, Arguments arguments, Py_ssize_t count) {
  std::int64_t now = 0;
  std::string_view node;
  if (!expect(count, 2) || !to_us(arguments[1], now)) {
    return nullptr;
  }
  if (view_of_text(arguments[0], node)) {
    table_of(self).gossip().note_node(node, now);
  }
  Py_RETURN_NONE;
}

PyObject* forget_node(PyObject* self, PyObject* name) {
  std::string_view node;
  if (view_of_text(name, node)) {
    table_of(self).gossip().forget_node(node);
  }
  Py_RETURN_NONE;
}

PyObject* set_max_gossip_peers(PyObject* self, PyObject* most) {
  const std::size_t number = PyLong_AsSize_t(most);
  if (PyErr_Occurred() != nullptr) {
    return nullptr;
  }
  table_of(self).gossip().set_max_gossip_peers(number);
  Py_RETURN_NONE;
}

// ---- wire forms

std::vector<EntryTable::Slot> slots_at(EntryTable& table, std::int64_t now) {
  std::vector<EntryTable::Slot> slots;
  for (const auto& item : table.core().slots().items()) {
    if (item.slot != registry::OrderedSlots::kErased && !table.core().is_expired(item.slot, now)) {
      slots.push_back(item.slot);
    }
  }
  return slots;
}

PyObject* wire(PyObject* self, PyObject* seconds) {
  std::int64_t now = 0;
  if (!to_us(seconds, now)) {
    return nullptr;
  }
  table_of(self).sync();
  return table_of(self).wire_of(slots_at(table_of(self), now));
}

PyObject* wire_json(PyObject* self, PyObject* seconds) {
  std::int64_t now = 0;
  if (!to_us(seconds, now)) {
    return nullptr;
  }
  EntryTable& table = table_of(self);
  table.sync();
  std::string text = "[";
  for (const EntryTable::Slot slot : slots_at(table, now)) {
    text += text.size() > 1 ? ", " : "";
    write_entry_json(table.core().entry(slot).view(), table.options().emit_public_key, text);
  }
  text += ']';
  return text_of(text);
}

PyObject* any_wire_json(PyObject*, PyObject* value) {
  Ref text = json_text(value);
  return text ? text.release() : Py_NewRef(Py_None);
}

// ---- this node's stamps

PyObject* hlc(PyObject* self, PyObject*) { return hlc_tuple(table_of(self).core().clock().last()); }

bool to_stamp(Arguments arguments, Py_ssize_t count, crdt::Hlc& out) {
  if (!expect(count, 2)) {
    return false;
  }
  out = {PyLong_AsLongLong(arguments[0]), PyLong_AsLongLong(arguments[1])};
  return PyErr_Occurred() == nullptr;
}

PyObject* set_hlc(PyObject* self, Arguments arguments, Py_ssize_t count) {
  crdt::Hlc stamp;
  if (!to_stamp(arguments, count, stamp)) {
    return nullptr;
  }
  table_of(self).core().clock().set(stamp);
  Py_RETURN_NONE;
}

PyObject* merge_hlc(PyObject* self, Arguments arguments, Py_ssize_t count) {
  crdt::Hlc stamp;
  return to_stamp(arguments, count, stamp) ? hlc_tuple(table_of(self).core().clock().merge_v1_2(stamp)) : nullptr;
}

PyObject* tick(PyObject* self, PyObject* seconds) {
  std::int64_t now = 0;
  return to_us(seconds, now) ? hlc_tuple(table_of(self).core().clock().tick(now / 1000)) : nullptr;
}

PyObject* local_version(PyObject* self, PyObject*) {
  return PyLong_FromLongLong(table_of(self).core().local_version());
}

PyObject* set_local_version(PyObject* self, PyObject* version) {
  const long long number = PyLong_AsLongLong(version);
  if (number == -1 && PyErr_Occurred() != nullptr) {
    return nullptr;
  }
  table_of(self).core().set_local_version(number);
  Py_RETURN_NONE;
}

PyObject* vector_clock(PyObject* self, PyObject*) {
  const std::string bytes = table_of(self).core().vector_clock();
  std::uint32_t size = 0;
  for ([[maybe_unused]] const auto& item : crdt::ClockView(bytes, 0)) {
    ++size;
  }
  return dict_of({bytes, size});
}

PyObject* set_vector_clock(PyObject* self, PyObject* clocks) {
  EntryReader reader(NaiveTime::as_utc);
  if (const Refusal refusal = reader.read_parts(nullptr, clocks, {}); refusal != Refusal::none) {
    PyErr_Format(PyExc_ValueError, "not a vector clock: %s", registry::name_of(refusal));
    return nullptr;
  }
  table_of(self).core().set_vector_clock(reader.view().clock.bytes());
  Py_RETURN_NONE;
}

PyObject* memory_bytes(PyObject* self, PyObject*) { return PyLong_FromSize_t(table_of(self).core().memory_bytes()); }

std::array<PyMethodDef, 2> functions = {
    {{"wire_json", Guarded<any_wire_json>::call, METH_O,
      "wire_json(value): JSON text as json.dumps writes it; None for what only Python's encoder knows."},
     {nullptr, nullptr, 0, nullptr}}};

}  // namespace

PyMethodDef* entry_json_functions() noexcept { return functions.data(); }

std::vector<PyMethodDef> entry_table_gossip_methods() {
  return {many<on_gossip>("on_gossip", "on_gossip(from_node, message, now): list of (to, message) to send."),
          many<turn<&registry::Gossip::round>>("round", "round(now, seed): list of (to, message) to send."),
          many<turn<&registry::Gossip::anti_entropy>>("anti_entropy", "anti_entropy(now, seed): the same."),
          one<decode>("decode", "decode(entries): the valid ones of a message as entries; others are counted."),
          one<nodes>("nodes", "Known nodes, sorted.", METH_NOARGS),
          many<note_node>("note_node", "note_node(node, now): it is known from now on."),
          one<forget_node>("forget_node", "forget_node(node)"),
          one<set_max_gossip_peers>("set_max_gossip_peers", "set_max_gossip_peers(most)"),
          one<wire>("wire", "wire(now): wire dicts of all that are not expired."),
          one<wire_json>("wire_json", "wire_json(now): the JSON text of the list that `wire` gives."),
          one<hlc>("hlc", "The last stamp, (ms, counter).", METH_NOARGS),
          many<set_hlc>("set_hlc", "set_hlc(ms, counter)"),
          many<merge_hlc>("merge_hlc", "merge_hlc(ms, counter): v1.2's _merge_hlc."),
          one<tick>("tick", "tick(now): a new stamp."),
          one<local_version>("local_version", "The node-wide version counter.", METH_NOARGS),
          one<set_local_version>("set_local_version", "set_local_version(version)"),
          one<vector_clock>("vector_clock", "This node's clock: node -> count.", METH_NOARGS),
          one<set_vector_clock>("set_vector_clock", "set_vector_clock(dict)"),
          one<memory_bytes>("memory_bytes", "Bytes held by the core.", METH_NOARGS)};
}

}  // namespace peercore::bindings
