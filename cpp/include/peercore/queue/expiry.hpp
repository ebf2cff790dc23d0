#pragma once

#include <cstddef>
#include <deque>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "peercore/base/mutex.hpp"

namespace peercore::queue {

/// Says whose expired messages become dead letters instead of being deleted, and collects the ids of those that did.
///
/// It connects a queue object's workers with its engine. The workers add the recipients that they watch. The engine
/// reports the dead letters, also those that an enqueue made to get room, and a worker takes them to call its hook.
///
/// Thread-safe. The queue object owns it, so it outlives a connection that is closed and opened again.
class ExpiryWatch {
 public:
  /// Watches a recipient, or all with std::nullopt, until `remove` has been called as often as `add`.
  void add(const std::optional<std::string>& recipient);
  void remove(const std::optional<std::string>& recipient);

  /// Whether any recipient is watched.
  [[nodiscard]] bool is_active() const;
  [[nodiscard]] bool covers(const std::string& recipient) const;
  /// The watched recipients, or std::nullopt for all.
  [[nodiscard]] std::optional<std::vector<std::string>> recipients() const;

  /// Adds the ids of dead letters whose transaction is committed.
  void report(const std::vector<std::string>& message_ids);
  /// Removes and returns the id that was reported first, if any.
  [[nodiscard]] std::optional<std::string> take();

 private:
  mutable Mutex mutex_;
  /// How many watch each recipient. No entry is 0.
  std::map<std::optional<std::string>, std::size_t> watchers_ PEERCORE_GUARDED_BY(mutex_);
  std::deque<std::string> reported_ PEERCORE_GUARDED_BY(mutex_);
};

}  // namespace peercore::queue
