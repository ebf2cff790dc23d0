#include "registry/agent_index.hpp"

#include <algorithm>
#include <chrono>
#include <numeric>
#include <utility>

#include "base/datetime.hpp"
#include "base/dict_items.hpp"
#include "peercore/base/assert.hpp"

namespace peercore::bindings {
namespace {

PyObject* default_is_alive_ = nullptr;
PyObject* is_alive_name_ = nullptr;
PyObject* heartbeat_name_ = nullptr;
PyObject* capabilities_name_ = nullptr;

// Whether objects of this class keep the fields in their `__dict__`, and use the default `is_alive`.
bool has_no_overrides(PyTypeObject* type) noexcept {
  return type->tp_getattro == PyObject_GenericGetAttr && lookup_in_type(type, is_alive_name_) == default_is_alive_ &&
         lookup_in_type(type, heartbeat_name_) == nullptr && lookup_in_type(type, capabilities_name_) == nullptr;
}

bool is_alive(std::int64_t heartbeat_us, const AgentQuery& query) noexcept {
  using namespace std::chrono;
  const microseconds age(query.now_us - heartbeat_us);
  if (query.by_seconds_of_the_day) {
    return static_cast<double>(floor<seconds>(age - floor<days>(age)).count()) < query.timeout_s;
  }
  const double age_s = duration<double>(age).count();
  return -query.max_clock_skew_s <= age_s && age_s < query.timeout_s;
}

}  // namespace

std::optional<std::string_view> comparable_text(PyObject* object) {
  const bool is_text = PyUnicode_Check(object) && Py_TYPE(object)->tp_richcompare == PyUnicode_Type.tp_richcompare;
  Py_ssize_t size = 0;
  const char* const text = is_text ? PyUnicode_AsUTF8AndSize(object, &size) : nullptr;
  return text != nullptr ? std::optional(std::string_view(text, static_cast<std::size_t>(size))) : std::nullopt;
}

bool AgentIndex::prepare(PyObject* is_alive) {
  Py_XSETREF(default_is_alive_, Py_NewRef(is_alive));
  is_alive_name_ = PyUnicode_InternFromString("is_alive");
  heartbeat_name_ = PyUnicode_InternFromString("last_heartbeat");
  capabilities_name_ = PyUnicode_InternFromString("capabilities");
  return is_alive_name_ != nullptr && heartbeat_name_ != nullptr && capabilities_name_ != nullptr;
}

bool AgentIndex::put(PyObject* id, PyObject* agent) {
  std::vector<Ref> garbage;  // released last, since that may run Python code
  const Ref before = Ref::share(PyDict_GetItemWithError(agents_.get(), id));
  if (!before && (agent == nullptr || PyErr_Occurred() != nullptr)) {
    return PyErr_Occurred() == nullptr;
  }
  if ((agent != nullptr ? PyDict_SetItem(agents_.get(), id, agent) : PyDict_DelItem(agents_.get(), id)) < 0) {
    return false;
  }
  // Unless the entries are updated below, the next query reads the whole dict. That also closes the gaps of removals.
  const Escaped previous = std::exchange(escaped_, Escaped::dict);
  if (previous == Escaped::dict) {
    return true;
  }
  const std::optional<Slot> slot = before ? pop_slot(id, before.get()) : static_cast<Slot>(entries_.size());
  if (!slot) {
    return true;
  }
  if (agent == nullptr) {
    drop(*slot, garbage);
  } else {
    store(*slot, id, agent, garbage);
    mark_escaped(*slot);
  }
  if (std::cmp_equal(agent_count_, PyDict_GET_SIZE(agents_.get())) && entries_.size() <= 2 * agent_count_) {
    escaped_ = previous;
  }
  return true;
}

inline void AgentIndex::store(Slot slot, PyObject* id, PyObject* agent, std::vector<Ref>& garbage) {
  if (slot == entries_.size()) {
    entries_.push_back({.id = Ref::share(id), .agent = Ref::share(agent)});
    ++agent_count_;
  } else if (entries_[slot].agent.get() != agent) {
    PEERCORE_ASSERT(entries_[slot].agent);  // a gap is never filled, because that would change the order
    garbage.push_back(std::exchange(entries_[slot].agent, Ref::share(agent)));
  }
  if (!slot_by_agent_.empty()) {
    slot_by_agent_[agent] = slot;
  }
}

// Pops the agent's slot from the cache. Finds none if the agent is stored under several ids, or its id is no str.
std::optional<AgentIndex::Slot> AgentIndex::pop_slot(PyObject* id, PyObject* agent) {
  if (slot_by_agent_.empty()) {
    for (Slot slot = 0; slot < entries_.size(); ++slot) {
      if (entries_[slot].agent) {
        slot_by_agent_[entries_[slot].agent.get()] = slot;
      }
    }
  }
  const auto found = slot_by_agent_.extract(agent);
  PyObject* const known = found ? entries_[found.mapped()].id.get() : nullptr;
  const bool is_same =
      known != nullptr && PyUnicode_Check(known) && PyUnicode_Check(id) && PyUnicode_Compare(known, id) == 0;
  return is_same ? std::optional(found.mapped()) : std::nullopt;
}

void AgentIndex::drop(Slot slot, std::vector<Ref>& garbage) {
  if (entries_[slot].agent) {
    index_under(slot, {});
    garbage.push_back(std::exchange(entries_[slot].agent, Ref()));
    garbage.push_back(std::exchange(entries_[slot].id, Ref()));
    --agent_count_;
  }
}

PyObject* AgentIndex::list_all() {
  escaped_ = std::max(escaped_, Escaped::all_agents);
  std::vector<Ref> garbage;
  if (escaped_ == Escaped::dict && Py_REFCNT(agents_.get()) == 1) {
    sync_with_dict(garbage);
  }
  if (escaped_ == Escaped::dict) {
    return PyDict_Values(agents_.get());
  }
  PEERCORE_ASSERT(std::cmp_equal(agent_count_, PyDict_GET_SIZE(agents_.get())));
  PyObject* const list = PyList_New(PyDict_GET_SIZE(agents_.get()));  // filled faster than from the dict
  Py_ssize_t size = 0;
  for (auto entry = entries_.begin(); list != nullptr && entry != entries_.end(); ++entry) {
    if (entry->agent) {
      PyList_SET_ITEM(list, size++, Py_NewRef(entry->agent.get()));
    }
  }
  return list;
}

PyObject* AgentIndex::select(const AgentQuery& query) {
  std::vector<Ref> garbage;  // released last, since that may run Python code
  if (escaped_ == Escaped::dict) {
    sync_with_dict(garbage);
  }
  PEERCORE_ASSERT(std::cmp_equal(agent_count_, PyDict_GET_SIZE(agents_.get())));
  checked_type_ = nullptr;
  if (!collect(query)) {
    PyErr_Clear();  // the scan in Python raises the error again
    Py_RETURN_NONE;
  }
  PyObject* const list = PyList_New(static_cast<Py_ssize_t>(found_.size()));
  for (std::size_t i = 0; list != nullptr && i < found_.size(); ++i) {
    PyList_SET_ITEM(list, static_cast<Py_ssize_t>(i), Py_NewRef(entries_[found_[i]].agent.get()));
  }
  return list;
}

bool AgentIndex::collect(const AgentQuery& query) {
  found_.clear();
  const auto consider = [&](Slot slot) {
    if (!read_fields(entries_[slot])) {
      return false;
    }
    if (is_alive(entries_[slot].heartbeat_us, query) == query.alive) {
      found_.push_back(slot);
    }
    return true;
  };
  if (!query.capability) {
    for (Slot slot = 0; slot < entries_.size(); ++slot) {
      if (entries_[slot].agent && !consider(slot)) {
        return false;
      }
    }
    if (query.alive) {  // stale agents are only counted or removed
      escaped_ = std::max(escaped_, Escaped::all_agents);
    }
    return true;
  }
  if (!reindex()) {
    return false;
  }
  if (const registry::OrderedSlots* const slots = index_.find(*query.capability)) {
    for (const auto& item : slots->items()) {
      if (item.slot != registry::OrderedSlots::kErased && !consider(item.slot)) {
        return false;
      }
    }
  }
  for (const Slot slot : found_) {
    mark_escaped(slot);
  }
  return true;
}

// A dict keeps the order of the keys that stay, and puts new ones at its end. So one pass over both finds the changes.
void AgentIndex::sync_with_dict(std::vector<Ref>& garbage) {
  slot_by_agent_.clear();
  escaped_slots_.clear();  // `reindex` fills it again
  const auto drop_from = [&](Slot slot) {
    for (Slot each = slot; each < entries_.size(); ++each) {
      drop(each, garbage);
    }
    entries_.resize(slot);
  };
  if (entries_.size() > 2 * static_cast<std::size_t>(PyDict_GET_SIZE(agents_.get()))) {
    drop_from(0);  // most slots are empty
  }
  Slot slot = 0;
  PyObject *id = nullptr, *agent = nullptr;
  for (Py_ssize_t position = 0; next_item(agents_.get(), position, id, agent); ++slot) {
    for (; slot < entries_.size() && entries_[slot].id.get() != id; ++slot) {
      drop(slot, garbage);
    }
    store(slot, id, agent, garbage);
  }
  drop_from(slot);
  escaped_ = Py_REFCNT(agents_.get()) > 1 ? Escaped::dict : Escaped::all_agents;
}

void AgentIndex::mark_escaped(Slot slot) {
  if (!entries_[slot].has_escaped) {
    escaped_slots_.push_back(slot);
    entries_[slot].has_escaped = true;
  }
}

void AgentIndex::index_under(Slot slot, std::string_view capabilities) {
  std::string& indexed = entries_[slot].indexed;
  if (indexed != capabilities) {
    index_.remove(crdt::TextList(indexed, 0), slot);
    indexed = capabilities;
    index_.add(crdt::TextList(indexed, 0), slot, slot);
  }
}

bool AgentIndex::reindex() {
  if (escaped_ != Escaped::some_agents) {
    escaped_slots_.resize(entries_.size());
    std::iota(escaped_slots_.begin(), escaped_slots_.end(), Slot{0});
    for (Entry& entry : entries_) {
      entry.has_escaped = true;
    }
    escaped_ = escaped_ == Escaped::dict ? Escaped::dict : Escaped::some_agents;
  }
  bool all_are_readable = true;
  std::erase_if(escaped_slots_, [&](Slot slot) {
    all_are_readable = all_are_readable && reindex(slot);
    return !entries_[slot].has_escaped;
  });
  return all_are_readable;
}

bool AgentIndex::reindex(Slot slot) {
  PEERCORE_ASSERT(slot < entries_.size() && entries_[slot].has_escaped);
  Entry& entry = entries_[slot];
  if (!entry.agent) {
    entry.has_escaped = false;
    return true;
  }
  const Ref fields = read_fields(entry);
  if (!fields) {
    return false;
  }
  scratch_.clear();
  for (Py_ssize_t i = 0; i < PyList_GET_SIZE(entry.capabilities); ++i) {
    const auto capability = comparable_text(PyList_GET_ITEM(entry.capabilities, i));
    if (!capability) {
      return false;
    }
    crdt::TextList::append(scratch_, *capability);
  }
  index_under(slot, scratch_);
  // Ours are two references to the agent (the dict's and the entry's), two to its fields, and one to its list.
  entry.has_escaped =
      Py_REFCNT(entry.agent.get()) > 2 || Py_REFCNT(fields.get()) > 2 || Py_REFCNT(entry.capabilities) > 1;
  return true;
}

// Brings the entry up to date. Returns the agent's `__dict__`, or null if only Python can read the agent.
Ref AgentIndex::read_fields(Entry& entry) {
  PEERCORE_ASSERT(entry.agent);  // so the capability index has no removed agent
  if (PyTypeObject* const type = Py_TYPE(entry.agent.get()); type != checked_type_) {
    if (!has_no_overrides(type)) {
      return {};
    }
    checked_type_ = type;
  }
  Ref fields = Ref::steal(PyObject_GenericGetDict(entry.agent.get(), nullptr));
  if (!fields) {
    return {};
  }
  PyObject* const heartbeat = PyDict_GetItemWithError(fields.get(), heartbeat_name_);
  entry.capabilities = PyDict_GetItemWithError(fields.get(), capabilities_name_);
  ZonedTime time;
  if (heartbeat == nullptr || !is_datetime(heartbeat) || !has_fixed_offset(heartbeat) ||
      read_datetime(heartbeat, time) != TimeRefusal::none || entry.capabilities == nullptr ||
      !PyList_CheckExact(entry.capabilities) || PyDict_Contains(fields.get(), is_alive_name_) != 0) {
    return {};
  }
  entry.heartbeat_us = time.us;
  return fields;
}

int AgentIndex::traverse(visitproc visit, void* arg) const {
  Py_VISIT(agents_.get());
  for (const Entry& entry : entries_) {
    Py_VISIT(entry.id.get());
    Py_VISIT(entry.agent.get());
  }
  return 0;
}

}  // namespace peercore::bindings
