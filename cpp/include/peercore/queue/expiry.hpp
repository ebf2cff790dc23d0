#pragma once

#include <cstddef>
#include <deque>
#include <optional>
#include <string>
#include <vector>

#include "peercore/base/mutex.hpp"

namespace peercore::queue {

/// Says whether expired messages become dead letters instead of being deleted, and collects the ids of those that did.
///
/// It connects a queue object's workers with its engine. Each worker that wants such dead letters adds itself. The
/// engine reports them, also those that an enqueue made to get room, and a worker takes them to call its hook.
///
/// Thread-safe. The queue object owns it, so it outlives a connection that is closed and opened again.
class ExpiryWatch {
 public:
  /// Activates the watch, until `remove` has been called as often as `add`.
  void add();
  void remove();
  [[nodiscard]] bool is_active() const;

  /// Adds the ids of dead letters whose transaction is committed.
  void report(const std::vector<std::string>& message_ids);
  /// Removes and returns the id that was reported first, if any.
  [[nodiscard]] std::optional<std::string> take();

 private:
  mutable Mutex mutex_;
  std::size_t watchers_ PEERCORE_GUARDED_BY(mutex_) = 0;
  std::deque<std::string> reported_ PEERCORE_GUARDED_BY(mutex_);
};

}  // namespace peercore::queue
