#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "peercore/dht/contact.hpp"
#include "peercore/dht/record.hpp"

namespace peercore::dht {

/// The values that a node holds. Not thread-safe.
///
/// A plain value yields to any later one. A signed entry yields only to its owner's newer one, and the entries of a
/// provider page are merged. Every value and entry is charged to the endpoint that brought it first. An address over
/// its limit loses its own oldest, those of its largest endpoint. When the store is full, so does the largest address
/// if it has over a sixteenth of that limit, else the one that stores.
class ValueStore {
 public:
  struct Limits {
    std::size_t per_address = 16'000'000;
    std::size_t total = 128'000'000;
  };
  /// Charged on top of each value, for the indexes.
  static constexpr std::size_t kOverheadBytes = 384;
  /// How long a plain value is kept after its last store, as on plain nodes.
  static constexpr Seconds kLifetime{604800};

  explicit ValueStore(const Limits& limits) : limits_(limits) {}

  /// Whether the store now has the value, or an entry of it.
  bool put(const Id& key, std::string_view value, const Endpoint& source, Time now);
  /// As `put`, but only for a signed value that belongs under `key`.
  bool put_signed(const Id& key, std::string_view value, const Endpoint& source, Time now);
  /// Empty if there is none.
  [[nodiscard]] std::string get(const Id& key, Seconds now) const;
  /// The lowest key above `after`, or the lowest of all.
  [[nodiscard]] std::optional<Id> next_key(const std::optional<Id>& after) const;

  /// Removes what has expired. Returns the keys of up to `max` plain values that were neither stored nor returned here
  /// for `interval`.
  std::vector<Id> sweep(Seconds now, Seconds interval, std::size_t max);

  [[nodiscard]] std::size_t size() const noexcept { return items_.size(); }
  [[nodiscard]] std::size_t bytes() const noexcept { return bytes_; }

 private:
  /// A key and the entry's owner, which is zero for a plain value.
  using Slot = std::pair<Id, crypto::PublicKey>;
  struct Item {
    std::string header;  ///< empty for a plain value
    std::string bytes;
    std::uint64_t number = 0;
    Seconds expires{0};
    Seconds refreshed{0};
    Endpoint source;
    std::uint64_t serial = 0;

    [[nodiscard]] std::size_t cost() const noexcept { return bytes.size() + kOverheadBytes; }
  };
  using Items = std::map<Slot, Item>;
  /// Bytes by account, with the largest at hand.
  class Usage {
   public:
    void change(const Endpoint& account, std::size_t added, std::size_t removed);
    [[nodiscard]] std::size_t of(const Endpoint& account) const;
    /// There must be one.
    [[nodiscard]] const Endpoint& largest() const { return by_size_.rbegin()->second; }

   private:
    std::map<Endpoint, std::size_t> sizes_;
    std::set<std::pair<std::size_t, Endpoint>> by_size_;
  };

  bool merge(const SignedValue& value, const Endpoint& source, Time now);
  bool insert(const Slot& slot, Item item);
  Items::iterator erase(Items::iterator item);
  void charge(const Endpoint& source, std::size_t added, std::size_t removed);
  [[nodiscard]] bool make_room(const Endpoint& address, std::size_t cost);
  [[nodiscard]] bool make_room_in_page(const Id& key, const Endpoint& address);
  void drop_expired(const Id& key, Seconds now);

  Limits limits_;
  Items items_;
  std::map<std::pair<Endpoint, std::uint64_t>, Items::iterator> by_age_;  ///< by source, then serial
  Usage addresses_;
  std::map<Endpoint, Usage> endpoints_;  ///< by address
  std::size_t bytes_ = 0;
  std::uint64_t serial_ = 0;
};

}  // namespace peercore::dht
