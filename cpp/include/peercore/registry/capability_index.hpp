#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <string>
#include <string_view>
#include <unordered_map>

#include "peercore/crdt/entry.hpp"
#include "peercore/registry/ordered_slots.hpp"
#include "peercore/registry/text_hash.hpp"

namespace peercore::registry {

/// Lets the Registry find the entries that have a capability without scanning all entries. Not thread-safe.
///
/// A "slot" is the number by which the registry's table addresses an entry. An entry's `order` is the unique,
/// increasing sequence number that it got when it entered the registry. Each capability's slots are sorted by `order`,
/// so an entry keeps its position when an update removes it from the index and adds it again.
class CapabilityIndex {
 public:
  /// `hash_key`: see TextHash.
  explicit CapabilityIndex(const crypto::HashKey& hash_key) : slots_(0, TextHash{hash_key}) {}

  /// Lists the entry under each capability, once even if it names one twice. If `order` is already listed there, its
  /// slot is replaced. To change an entry's capabilities, `remove` the old ones first. A failed allocation may leave
  /// the entry listed under only some.
  void add(const crdt::TextList& capabilities, std::uint64_t order, OrderedSlots::Slot slot);
  /// Removes the entry from each given capability, ignoring those under which it is not listed. Pass the same
  /// capabilities and `order` as to `add`: an omitted capability would keep a stale slot.
  void remove(const crdt::TextList& capabilities, std::uint64_t order) noexcept;

  /// Returns the slots of the entries with this capability, or null if there are none. Valid until the next change.
  [[nodiscard]] const OrderedSlots* find(std::string_view capability) const noexcept;
  [[nodiscard]] std::size_t memory_bytes() const noexcept;

 private:
  std::unordered_map<std::string, OrderedSlots, TextHash, std::equal_to<>> slots_;
};

}  // namespace peercore::registry
