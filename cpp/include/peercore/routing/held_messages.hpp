#pragma once

#include <cstddef>
#include <cstdint>
#include <utility>

#include "peercore/base/hash_index.hpp"
#include "peercore/routing/hop_lane.hpp"

namespace peercore::routing {

/// The messages that a node holds, by id, each where it stays until it is erased. Not thread-safe.
class HeldMessages {
 public:
  HeldMessages() = default;
  HeldMessages(const HeldMessages&) = delete;
  HeldMessages& operator=(const HeldMessages&) = delete;
  ~HeldMessages() {
    each([](Held& held) { delete &held; });
  }

  /// Starts loading what `find` and `add` need.
  void expect(const HashedId& id) const noexcept { index_.prefetch(id.hash); }
  /// Null for an unknown id.
  [[nodiscard]] Held* find(const HashedId& id) const noexcept {
    return index_.find(id.hash, [&](const Held& held) { return held.message.id == id.text; });
  }
  /// Takes a message whose id `find` does not find.
  Held& add(HopMessage&& message, std::uint32_t id_hash) {
    if (index_.full()) {
      grow();
    }
    Held& held = *new Held(std::move(message), id_hash);
    held.place = index_.insert(id_hash, held);
    return held;
  }
  void erase(Held& held) noexcept {
    index_.erase(held.id_hash, held.place);
    delete &held;
  }

  [[nodiscard]] std::size_t size() const noexcept { return index_.size(); }
  /// Calls `use(Held&)` for each, in no order. It must not erase any.
  template <class Use>
  void each(const Use& use) const {
    index_.each(use);
  }

 private:
  void grow() {
    HashIndex<Held> larger(index_.next_size());
    each([&](Held& held) { held.place = larger.insert(held.id_hash, held); });
    index_ = std::move(larger);
  }

  HashIndex<Held> index_;  // of what this owns
};

}  // namespace peercore::routing
