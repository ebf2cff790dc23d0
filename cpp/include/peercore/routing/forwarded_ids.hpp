#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <string_view>

#include "peercore/base/clock.hpp"
#include "peercore/base/fifo_table.hpp"
#include "peercore/base/short_text.hpp"
#include "peercore/base/text_pool.hpp"
#include "peercore/routing/multi_hop_message.hpp"

namespace peercore::routing {

/// Remembers which messages have passed a node, so that none passes twice. Bounded by age and by number: the oldest
/// goes first. Not thread-safe.
class ForwardedIds {
 public:
  ForwardedIds(Seconds keep, std::size_t max_ids) : keep_(keep), max_ids_(max_ids) {}

  [[nodiscard]] bool contains(const HashedId& id) const noexcept { return find(id) != nullptr; }
  /// False if it is there already; its age stays.
  bool add(const HashedId& id, Seconds now);
  /// So that a message may come again: it could not be kept, or its handler failed.
  void forget(const HashedId& id) noexcept;
  /// Forgets what is too old.
  void age(Seconds now) noexcept;
  [[nodiscard]] std::size_t size() const noexcept { return ids_.size(); }

  /// Calls `use(id, when it passed)`, the oldest first.
  void each(const std::function<void(std::string_view, Seconds)>& use) const;

 private:
  struct Passed {
    const char* text;  // where `texts_` has it
    std::uint32_t size;
    TextPool::Handle handle;
    Seconds at;

    [[nodiscard]] std::string_view id() const noexcept { return {text, size}; }
  };
  using Entry = FifoTable<Passed>::Entry;

  [[nodiscard]] Entry* find(const HashedId& id) const noexcept {
    return ids_.find(id.hash, [text = id.text](const Passed& passed) { return same_text(passed.id(), text); });
  }
  void erase(Entry& entry) noexcept;

  Seconds keep_;
  std::size_t max_ids_;
  TextPool texts_;
  FifoTable<Passed> ids_;
};

}  // namespace peercore::routing
