#pragma once

#include <cstddef>
#include <string_view>
#include <type_traits>
#include <unordered_map>
#include <utility>

#include "peercore/crypto/siphash.hpp"

namespace peercore::dht {

/// A bounded map for keys that others choose. An entry lasts until the second `age` after it was last put; that happens
/// by itself after `capacity` new entries. Not thread-safe.
template <class Key, class Value>
class RecentMap {
 public:
  RecentMap(const crypto::HashKey& key, std::size_t capacity)
      : young_(0, Hash{key}), old_(0, Hash{key}), capacity_(capacity) {}

  /// Valid until the next change.
  [[nodiscard]] Value* find(const Key& key) {
    for (Map* map : {&young_, &old_}) {
      if (const auto found = map->find(key); found != map->end()) {
        return &found->second;
      }
    }
    return nullptr;
  }

  /// The value for `key`, a default one if it is new.
  Value& put(const Key& key) {
    if (const auto found = young_.find(key); found != young_.end()) {
      return found->second;
    }
    auto moved = old_.extract(key);
    if (young_.size() >= capacity_) {
      age();
    }
    return moved ? young_.insert(std::move(moved)).position->second : young_[key];
  }

  void erase(const Key& key) {
    if (!young_.empty() || !old_.empty()) {
      young_.erase(key);
      old_.erase(key);
    }
  }

  void age() { old_ = std::exchange(young_, Map(0, young_.hash_function())); }

 private:
  static_assert(std::has_unique_object_representations_v<Key>);
  struct Hash {
    crypto::HashKey key;

    std::size_t operator()(const Key& value) const {
      return crypto::siphash13(key, {reinterpret_cast<const char*>(&value), sizeof value});
    }
  };
  using Map = std::unordered_map<Key, Value, Hash>;

  Map young_;
  Map old_;
  std::size_t capacity_;
};

}  // namespace peercore::dht
