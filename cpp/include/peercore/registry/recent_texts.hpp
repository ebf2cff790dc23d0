#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <string_view>
#include <utility>

#include "peercore/base/short_text.hpp"

namespace peercore::registry {

/// A two-way cache in front of a hash map whose keys recur, such as the node ids of entries: a hit costs one comparison
/// instead of a keyed hash. The owner calls `forget` when it erases an item. Collisions only evict. Not thread-safe.
template <class Item>
class RecentTexts {
 public:
  /// An item whose `first` is this text, or null.
  [[nodiscard]] Item* find(std::string_view text) const noexcept {
    for (Item* const item : places_[place_of(text)]) {
      if (item != nullptr && same_text(item->first, text)) {
        return item;
      }
    }
    return nullptr;
  }
  /// One that `find` did not find. It stays where it is until `forget`.
  void note(Item& item) noexcept {
    auto& [newer, older] = places_[place_of(item.first)];
    older = std::exchange(newer, &item);
  }
  void forget() noexcept { places_ = {}; }

 private:
  static constexpr unsigned kBits = 8;

  // Hashes the last characters, because numbered names differ there.
  [[nodiscard]] static std::size_t place_of(std::string_view text) noexcept {
    std::uint64_t mixed = text.size();
    std::uint32_t last = 0;
    if (text.size() >= sizeof mixed) {
      std::memcpy(&mixed, text.data() + text.size() - sizeof mixed, sizeof mixed);
    } else if (text.size() >= sizeof last) {
      std::memcpy(&last, text.data() + text.size() - sizeof last, sizeof last);
      mixed = mixed << 32U | last;
    } else {
      for (const char character : text) {
        mixed = mixed << 8U | static_cast<unsigned char>(character);
      }
    }
    return static_cast<std::size_t>(mixed * 0x9e3779b97f4a7c15U >> (64U - kBits));
  }

  std::array<std::array<Item*, 2>, std::size_t{1} << kBits> places_{};
};

}  // namespace peercore::registry
