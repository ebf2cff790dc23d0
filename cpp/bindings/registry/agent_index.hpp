#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "base/python_api.hpp"
#include "peercore/registry/capability_index.hpp"

namespace peercore::bindings {

/// The UTF-8 of a str that compares as one, as the members of a StrEnum do. Else nothing, perhaps with an error set.
[[nodiscard]] std::optional<std::string_view> comparable_text(PyObject* object);

/// Which agents a query wants.
struct AgentQuery {
  std::int64_t now_us = 0;
  double timeout_s = 0;
  double max_clock_skew_s = 0;
  bool by_seconds_of_the_day = false;  ///< v1.2's rule, for which whole days do not count
  bool alive = true;
  std::optional<std::string_view> capability{};
};

/// Selects from the dict of a ServiceRegistry's agents, with the result that a scan in Python would give.
///
/// v1.2 hands out the agents themselves, plain dataclass objects, and even their dict, so callers may change them in
/// place. An object has "escaped" from when it is handed out until its reference count shows that no caller holds it.
/// Queries read escaped objects again, and `escaped_` says which those are. Each state includes the ones above it.
///
///   Escaped      What may have changed            Entered by                     Left for the state above by
///   some_agents  the agents in `escaped_slots_`   `put`, `select` by capability
///   all_agents   any agent's capabilities         `list_all`, `select` of all    `reindex`
///   dict         also the dict's ids and agents   `escape_dict`, rarely `put`    `sync_with_dict`, if nobody holds it
///
/// Unless the dict has escaped, the entries that have an agent are exactly the dict's items, in the same order.
/// Thread safety: the GIL. No Python code runs during a selection.
class AgentIndex {
 public:
  /// `is_alive`: the method whose rule `select` follows. False with a Python error set.
  [[nodiscard]] static bool prepare(PyObject* is_alive);

  AgentIndex(Ref agents, const crypto::HashKey& hash_key) : agents_(std::move(agents)), index_(hash_key) {}

  /// The dict, borrowed, for a lookup whose result does not reach a caller.
  [[nodiscard]] PyObject* agents() const noexcept { return agents_.get(); }
  /// The dict, borrowed, for a caller who may change it.
  [[nodiscard]] PyObject* escape_dict() noexcept {
    escaped_ = Escaped::dict;
    return agents_.get();
  }
  /// Stores an agent, or removes it if `agent` is null, at a constant cost. False with a Python error set.
  [[nodiscard]] bool put(PyObject* id, PyObject* agent);
  /// A new list of all agents.
  [[nodiscard]] PyObject* list_all();
  /// A new list of the matching agents, oldest first. None if an agent has overrides, or fields of other types.
  [[nodiscard]] PyObject* select(const AgentQuery& query);

  int traverse(visitproc visit, void* arg) const;

 private:
  enum class Escaped : std::uint8_t { some_agents, all_agents, dict };
  using Slot = std::uint32_t;
  struct Entry {
    Ref id;
    Ref agent;  ///< null in the gap that a removed agent leaves
    bool has_escaped = false;
    /// What `read_fields` has read last. The list is borrowed, and valid until Python code runs.
    std::int64_t heartbeat_us = 0;
    PyObject* capabilities = nullptr;
    /// The capabilities under which `index_` lists the agent, as a TextList's bytes.
    std::string indexed{};
  };

  void sync_with_dict(std::vector<Ref>& garbage);
  void store(Slot slot, PyObject* id, PyObject* agent, std::vector<Ref>& garbage);
  [[nodiscard]] std::optional<Slot> pop_slot(PyObject* id, PyObject* agent);
  void drop(Slot slot, std::vector<Ref>& garbage);
  void mark_escaped(Slot slot);
  void index_under(Slot slot, std::string_view capabilities);
  [[nodiscard]] bool reindex();
  [[nodiscard]] bool reindex(Slot slot);
  [[nodiscard]] Ref read_fields(Entry& entry);
  [[nodiscard]] bool collect(const AgentQuery& query);

  Ref agents_;
  std::vector<Entry> entries_;
  std::size_t agent_count_ = 0;  ///< entries that have an agent
  /// A cache, which `pop_slot` fills when it first needs it, and `sync_with_dict` empties.
  std::unordered_map<PyObject*, Slot> slot_by_agent_;
  registry::CapabilityIndex index_;
  std::vector<Slot> escaped_slots_;
  Escaped escaped_ = Escaped::some_agents;
  PyTypeObject* checked_type_ = nullptr;  ///< a class that this selection has found to have no overrides
  std::vector<Slot> found_;
  std::string scratch_;
};

}  // namespace peercore::bindings
