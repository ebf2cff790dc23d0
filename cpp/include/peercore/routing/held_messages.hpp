#pragma once

#include <cstddef>
#include <cstdint>
#include <utility>

#include "peercore/base/hash_index.hpp"
#include "peercore/base/short_text.hpp"
#include "peercore/routing/hop_lane.hpp"

namespace peercore::routing {

/// The messages that a node holds, by id, each where it stays until it is erased: in one piece of memory together with
/// its texts. Not thread-safe.
class HeldMessages {
 public:
  HeldMessages() = default;
  HeldMessages(const HeldMessages&) = delete;
  HeldMessages& operator=(const HeldMessages&) = delete;
  ~HeldMessages() { each(destroy); }

  /// Starts loading what `find` and `add` need.
  void expect(const HashedId& id) const noexcept { index_.prefetch(id.hash); }
  /// Null for an unknown id.
  [[nodiscard]] Held* find(const HashedId& id) const noexcept {
    Held* held = index_.may_have(id.hash) ? index_.head(id.hash) : nullptr;
    while (held != nullptr && (held->id_hash != id.hash || !same_text(held->message.id, id.text))) {
      held = held->chained;
    }
    return held;
  }
  /// Takes a message whose id `find` does not find, and copies its texts.
  Held& add(HopMessage&& message, std::uint32_t id_hash);
  void erase(Held& held) noexcept;

  [[nodiscard]] std::size_t size() const noexcept { return index_.size(); }
  /// Calls `use(Held&)` for each, in no order. It must not erase any.
  template <class Use>
  void each(const Use& use) const {
    index_.each_head([&use](Held* held) {
      while (held != nullptr) {
        use(*std::exchange(held, held->chained));
      }
    });
  }

 private:
  static void destroy(Held& held) noexcept;
  void grow();

  HashIndex<Held*> index_;  // of what this owns
};

}  // namespace peercore::routing
