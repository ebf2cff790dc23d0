#pragma once

#include <cstddef>
#include <list>
#include <unordered_map>
#include <utility>
#include <variant>

namespace peercore::outbox {

/// A hash map that iterates in the order of insertion, so that no decision depends on the values of the keys.
/// Without a `Value`, it is a set. References stay valid until their entry is erased. Not thread-safe.
template <class Key, class Value = std::monostate>
class LinkedMap {
 public:
  using Entries = std::list<std::pair<const Key, Value>>;

  LinkedMap() = default;
  LinkedMap(const LinkedMap&) = delete;
  LinkedMap& operator=(const LinkedMap&) = delete;
  LinkedMap(LinkedMap&&) noexcept = default;
  LinkedMap& operator=(LinkedMap&&) noexcept = default;
  ~LinkedMap() = default;

  /// Returns the key's value. A new key gets a default value and the last place, and a known one keeps both.
  Value& insert(const Key& key) {
    if (Value* const known = find(key)) {
      return *known;
    }
    const auto entry = entries_.emplace(entries_.end(), key, Value{});
    index_.emplace(key, entry);
    return entry->second;
  }

  /// Returns whether the key was there.
  bool erase(const Key& key) {
    const auto found = index_.find(key);
    if (found == index_.end()) {
      return false;
    }
    entries_.erase(found->second);
    index_.erase(found);
    return true;
  }

  /// Null for an unknown key.
  [[nodiscard]] Value* find(const Key& key) {
    const auto found = index_.find(key);
    return found != index_.end() ? &found->second->second : nullptr;
  }
  [[nodiscard]] const Value* find(const Key& key) const {
    const auto found = index_.find(key);
    return found != index_.end() ? &found->second->second : nullptr;
  }

  [[nodiscard]] Value& at(const Key& key) { return index_.at(key)->second; }
  [[nodiscard]] const Value& at(const Key& key) const { return index_.at(key)->second; }
  [[nodiscard]] bool contains(const Key& key) const { return index_.contains(key); }
  [[nodiscard]] bool empty() const noexcept { return entries_.empty(); }
  [[nodiscard]] std::ptrdiff_t size() const noexcept { return std::ssize(entries_); }
  [[nodiscard]] auto begin() const noexcept { return entries_.begin(); }
  [[nodiscard]] auto end() const noexcept { return entries_.end(); }

 private:
  Entries entries_;
  std::unordered_map<Key, typename Entries::iterator> index_;
};

}  // namespace peercore::outbox
