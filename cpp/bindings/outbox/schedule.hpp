#pragma once

#include "base/bindings.hpp"
#include "outbox/recipient_table.hpp"
#include "peercore/outbox/schedule.hpp"

namespace peercore::bindings {

/// peercore._core.Schedule: the core's schedule, with the Python objects that its leases and numbers stand for.
///
/// Python code may run while arguments are read and while results are built, and may call the schedule again. So each
/// method reads everything first, and changes the core in one step. Thread safety: the GIL. Only the outbox's loop
/// reports events, while any thread may read.
class BoundSchedule {
 public:
  explicit BoundSchedule(const outbox::Config& config) : core(config) {}
  BoundSchedule(const BoundSchedule&) = delete;
  BoundSchedule& operator=(const BoundSchedule&) = delete;
  ~BoundSchedule() { clear(); }

  /// Releases the references to the leases that the core has dropped. Call it after whatever can drop one.
  void release_gone();
  int traverse(visitproc visit, void* arg) const;
  void clear();

  outbox::Schedule core;
  RecipientTable recipients;
};

void register_http_sender(pybind11::module_& module);

}  // namespace peercore::bindings
