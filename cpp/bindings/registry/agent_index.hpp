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
///   Escaped      What may have changed            Entered by                      Left for the state above by
///   some_agents  the agents in `lent_`
///   all_agents   any agent's capabilities         `list_all`, a select of all     `reindex`
///   dict         also the dict's ids and agents   `escape_dict`, `put` (rarely)   `follow_dict`, if no caller holds it
///
/// Unless the dict has escaped, the entries that have an agent are exactly the dict's items, in the same order.
/// Thread safety: the GIL. No Python code runs during a selection.
class AgentIndex {
 public:
  /// `is_alive`: the method whose rule `select` follows. False with a Python error set.
  [[nodiscard]] static bool prepare(PyObject* is_alive);

  AgentIndex(Ref agents, const crypto::HashKey& hash_key) : agents_(std::move(agents)), index_(hash_key) {}

  /// Borrowed, for a lookup whose result does not reach a caller.
  [[nodiscard]] PyObject* agents() const noexcept { return agents_.get(); }
  /// The same for somebody who may change the dict.
  [[nodiscard]] PyObject* escape_dict() noexcept {
    escaped_ = Escaped::dict;
    return agents_.get();
  }
  /// Stores an agent, or removes it if `agent` is null, at a constant cost. False with a Python error set.
  [[nodiscard]] bool put(PyObject* id, PyObject* agent);
  /// A new list of all agents.
  [[nodiscard]] PyObject* list_all();
  /// A new list in order of arrival. None if an agent has values or methods that only Python can judge.
  [[nodiscard]] PyObject* select(const AgentQuery& query);

  int traverse(visitproc visit, void* arg) const;

 private:
  enum class Escaped : std::uint8_t { some_agents, all_agents, dict };
  using Place = std::uint32_t;
  struct Entry {
    Ref id;
    Ref agent;  ///< null once it was removed
    bool is_lent = false;
    /// As long as the agent's `__dict__` has this version, the next two fields are true.
    std::uint64_t version = 0;
    std::int64_t heartbeat_us = 0;
    PyObject* capabilities = nullptr;
    /// The TextList under which it is in the index.
    std::string indexed{};
  };

  void follow_dict(std::vector<Ref>& garbage);
  void store(Place place, PyObject* id, PyObject* agent, std::vector<Ref>& garbage);
  [[nodiscard]] std::optional<Place> take_place(PyObject* id, PyObject* agent);
  void drop(Place place, std::vector<Ref>& garbage);
  void lend(Place place);
  void index_under(Place place, std::string_view capabilities);
  [[nodiscard]] bool reindex();
  [[nodiscard]] bool reindex(Place place);
  [[nodiscard]] Ref read_fields(Entry& entry);
  [[nodiscard]] bool collect(const AgentQuery& query);

  Ref agents_;
  std::vector<Entry> entries_;
  std::size_t size_ = 0;  ///< entries that have an agent
  /// By agent. It is filled when a change first needs it, and emptied when the whole dict is followed.
  std::unordered_map<PyObject*, Place> places_;
  registry::CapabilityIndex index_;
  std::vector<Place> lent_;
  Escaped escaped_ = Escaped::some_agents;
  PyTypeObject* plain_type_ = nullptr;  ///< checked during this selection
  std::vector<Place> found_;
  std::string scratch_;
};

}  // namespace peercore::bindings
