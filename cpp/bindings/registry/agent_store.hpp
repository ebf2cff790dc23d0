#pragma once

#include <chrono>
#include <optional>

#include "peercore/registry/change_log.hpp"
#include "peercore/registry/save_deadlines.hpp"
#include "registry/agent_index.hpp"

namespace peercore::bindings {

/// peercore._core.AgentStore, the base of a ServiceRegistry's table. _core.pyi describes the members.
struct AgentStore {
  struct State {
    AgentIndex index;
    std::optional<registry::ChangeLog> log{};
    registry::SaveDeadlines deadlines{};
    std::chrono::nanoseconds next_file_check{};
    std::uint64_t listing_changes = 0;

    /// `deadlines`, without those of the heartbeats that any worker has saved.
    registry::SaveDeadlines& open_deadlines() noexcept {
      deadlines.drop_saved(log ? log->saved() : 0);
      return deadlines;
    }
  };

  PyObject_HEAD
  State* state;
  PyObject* now;
  PyObject* heard;
  PyObject* backlog;
  PyObject* lock_entries;
  char follows;
  char file_is_due;
  char v1_2;

  auto references() noexcept { return std::array{&now, &heard, &backlog, &lock_entries}; }
  bool init();
  int traverse(visitproc visit, void* arg) const { return state != nullptr ? state->index.traverse(visit, arg) : 0; }
  void clear() const {}  // the methods rely on every field, and the containers break their own cycles
  void destroy() const { delete state; }
};

}  // namespace peercore::bindings
