#pragma once

#include <cstddef>
#include <cstdint>
#include <utility>
#include <vector>

#include "peercore/base/assert.hpp"

namespace peercore::pool {

/// Values under ids that are never given twice, some of them in one list, by order of joining it. All operations are
/// O(1) and, once it has grown, allocate nothing. An id holds a small index (`index_of`), below the peak number of
/// values, for callers that keep something of their own per value. Pointers are valid until the next
/// `insert`. Not thread-safe.
template <class Value>
class LinkedArena {
 public:
  /// 0 is no id.
  using Id = std::uint64_t;

  [[nodiscard]] static std::uint32_t index_of(Id id) noexcept { return static_cast<std::uint32_t>(id); }

  Id insert(Value value) {
    std::uint32_t index = free_;
    if (index == kNone) {
      index = static_cast<std::uint32_t>(nodes_.size());
      nodes_.emplace_back();
    } else {
      free_ = nodes_[index].next;
    }
    Node& node = nodes_[index];
    ++node.generation;
    node.used = true;
    node.linked = false;
    node.value = std::move(value);
    ++size_;
    return id_of(index);
  }

  /// The value of an id, or null when it has been erased.
  [[nodiscard]] Value* find(Id id) noexcept {
    const std::uint32_t index = index_of(id);
    const bool known = index < nodes_.size() && nodes_[index].used && id_of(index) == id;
    return known ? &nodes_[index].value : nullptr;
  }

  /// Precondition: `find(id)`. Leaves the list first.
  void erase(Id id) noexcept {
    unlink(id);
    Node& node = nodes_[index_of(id)];
    node.used = false;
    node.value = Value{};
    node.next = free_;
    free_ = index_of(id);
    --size_;
  }

  /// Joins the list at its end. Precondition: `find(id)`, not in the list.
  void link(Id id) noexcept {
    const std::uint32_t index = index_of(id);
    Node& node = nodes_[index];
    PEERCORE_ASSERT(find(id) != nullptr && !node.linked);
    node.linked = true;
    node.previous = back_;
    node.next = kNone;
    (back_ == kNone ? front_ : nodes_[back_].next) = index;
    back_ = index;
    ++linked_;
  }

  /// Leaves the list; nothing when not in it. Precondition: `find(id)`.
  void unlink(Id id) noexcept {
    PEERCORE_ASSERT(find(id) != nullptr);
    Node& node = nodes_[index_of(id)];
    if (!node.linked) {
      return;
    }
    node.linked = false;
    (node.previous == kNone ? front_ : nodes_[node.previous].next) = node.next;
    (node.next == kNone ? back_ : nodes_[node.next].previous) = node.previous;
    --linked_;
  }

  /// First and last of the list, and the neighbours of one in it; 0 where there is none.
  [[nodiscard]] Id front() const noexcept { return id_or_none(front_); }
  [[nodiscard]] Id back() const noexcept { return id_or_none(back_); }
  [[nodiscard]] Id after(Id id) const noexcept { return id_or_none(nodes_[index_of(id)].next); }
  [[nodiscard]] Id before(Id id) const noexcept { return id_or_none(nodes_[index_of(id)].previous); }

  [[nodiscard]] std::size_t size() const noexcept { return size_; }
  [[nodiscard]] std::size_t linked() const noexcept { return linked_; }

  template <class Function>
  void for_each(Function&& function) {
    for (std::uint32_t index = 0; index < nodes_.size(); ++index) {
      if (nodes_[index].used) {
        function(id_of(index), nodes_[index].value);
      }
    }
  }

 private:
  static constexpr std::uint32_t kNone = ~std::uint32_t{0};

  struct Node {
    std::uint32_t generation = 0;  // 1 or more in an id, so that no id is 0
    std::uint32_t next = kNone;    // in the list, or of those free
    std::uint32_t previous = kNone;
    bool used = false;
    bool linked = false;
    Value value{};
  };

  [[nodiscard]] Id id_of(std::uint32_t index) const noexcept {
    constexpr unsigned kHalf = 32;
    return (Id{nodes_[index].generation} << kHalf) | index;
  }
  [[nodiscard]] Id id_or_none(std::uint32_t index) const noexcept { return index == kNone ? 0 : id_of(index); }

  std::vector<Node> nodes_;
  std::uint32_t free_ = kNone;
  std::uint32_t front_ = kNone;
  std::uint32_t back_ = kNone;
  std::size_t size_ = 0;
  std::size_t linked_ = 0;
};

}  // namespace peercore::pool
