// The methods of an AgentStore that run when a registry is opened, loaded, saved or closed.
#include <string>

#include "base/bindings.hpp"
#include "peercore/base/platform/system.hpp"
#include "registry/agent_store.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

std::optional<registry::ChangeLog>& log_of(py::handle store) { return checked_cast<AgentStore>(store).state->log; }

void attach_log(py::handle store, int fd, const std::string& path, int folder_fd, bool alone) {
  // The log is named after the folder's inode, which a new folder gets as soon as the old one is deleted.
  log_of(store) = value_or_raise(registry::ChangeLog::open(fd, path, alone, platform::birth_time_ns(folder_fd), {}));
}

}  // namespace

[[gnu::cold]] void add_agent_store_methods() {
  def_method<AgentStore>("use", [](py::handle self, py::handle now, const py::list& lock_entries) {
    auto& store = checked_cast<AgentStore>(self);
    Py_SETREF(store.now, Py_NewRef(now.ptr()));
    Py_SETREF(store.lock_entries, Py_NewRef(lock_entries.ptr()));
  });
  def_method<AgentStore>("attach", &attach_log);
  def_method<AgentStore>("detach", [](py::handle self) {
    const auto log = std::exchange(log_of(self), std::nullopt);
    return log && log->has_unsaved();
  });
  def_method<AgentStore>("last_saved", [](py::handle self) { return log_of(self) ? log_of(self)->saved() : 0; });
  def_method<AgentStore>("last_unsaved", [](py::handle self) {
    const auto& log = log_of(self);
    return log && log->has_unsaved() ? log->last_change() : 0;
  });
  def_method<AgentStore>("earliest_deadline", [](py::handle self) -> std::optional<double> {
    const auto due_us = checked_cast<AgentStore>(self).state->open_deadlines().earliest();
    return due_us ? std::optional(static_cast<double>(*due_us) / 1e6) : std::nullopt;
  });
  def_method<AgentStore>("clear_deadlines",
                         [](py::handle self) { checked_cast<AgentStore>(self).state->deadlines.clear(); });
  def_method<AgentStore>("seek", [](py::handle self, std::uint64_t number) {
    if (auto& log = log_of(self)) {
      log->seek(number);
    }
  });
  def_method<AgentStore>("snapshot", [](py::handle self) {
    return steal_or_raise(PyDict_Copy(checked_cast<AgentStore>(self).state->index.agents()));
  });
}

}  // namespace peercore::bindings
