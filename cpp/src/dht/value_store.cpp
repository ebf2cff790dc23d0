#include "peercore/dht/value_store.hpp"

#include <algorithm>

#include "peercore/base/assert.hpp"
#include "peercore/dht/message.hpp"

namespace peercore::dht {

void ValueStore::Usage::change(const Endpoint& account, std::size_t added, std::size_t removed) {
  std::size_t& size = sizes_[account];
  by_size_.erase({size, account});
  PEERCORE_ASSERT(size + added >= removed);
  size = size + added - removed;
  if (size == 0) {
    sizes_.erase(account);
  } else {
    by_size_.emplace(size, account);
  }
}

std::size_t ValueStore::Usage::of(const Endpoint& account) const {
  const auto found = sizes_.find(account);
  return found == sizes_.end() ? 0 : found->second;
}

bool ValueStore::put(const Id& key, std::string_view value, const Endpoint& source, Time now) {
  drop_expired(key, now.monotonic);
  if (const auto parsed = SignedValue::parse(value); parsed && parsed->key == key) {
    return merge(*parsed, source, now);
  }
  const Slot slot{key, {}};
  const Seconds expires = now.monotonic + kLifetime;
  if (const auto found = items_.lower_bound(slot); found != items_.end() && found->first.first == key) {
    Item& held = found->second;
    if (!held.header.empty()) {
      return false;
    }
    if (held.bytes == value) {  // it stays on its account, or a flood could adopt it and then evict it
      held.expires = expires;
      held.refreshed = now.monotonic;
      return true;
    }
  }
  return insert(slot, {{}, std::string(value), 0, expires, now.monotonic, source});
}

bool ValueStore::put_signed(const Id& key, std::string_view value, const Endpoint& source, Time now) {
  const auto parsed = SignedValue::parse(value);
  return parsed && parsed->key == key && merge(*parsed, source, now);
}

bool ValueStore::merge(const SignedValue& value, const Endpoint& source, Time now) {
  bool has_any = false;
  for (const SignedValue::Entry& entry : value.entries) {
    const Slot slot{value.key, entry.owner};
    const auto held = items_.find(slot);
    const Seconds lifetime = entry.expires - now.wall;
    if (held != items_.end() && !held->second.header.empty() && held->second.number >= entry.number) {
      has_any = has_any || held->second.bytes == entry.bytes;
    } else if (lifetime > Seconds(0) && lifetime <= kMaxRecordLifetime) {
      if (!value.verify(entry) || (held == items_.end() && !make_room_in_page(value.key, source.address()))) {
        break;  // so that one datagram wastes one signature check at most
      }
      Item item{
          std::string(value.header), std::string(entry.bytes), entry.number, now.monotonic + lifetime, {}, source};
      if (insert(slot, std::move(item))) {
        has_any = true;
        if (const auto plain = items_.find({value.key, {}}); plain != items_.end()) {
          erase(plain);
        }
      }
    }
  }
  return has_any;
}

// Keys cost nothing, so a full page is shared out by address.
bool ValueStore::make_room_in_page(const Id& key, const Endpoint& address) {
  std::vector<Items::iterator> page;
  for (auto at = items_.lower_bound({key, {}}); at != items_.end() && at->first.first == key; ++at) {
    page.push_back(at);
  }
  if (page.size() < kMaxPageEntries) {
    return true;
  }
  std::map<Endpoint, std::size_t> counts;
  for (const auto& entry : page) {
    ++counts[entry->second.source.address()];
  }
  const auto rank = [&](Items::iterator entry) {
    return std::pair(counts[entry->second.source.address()], entry->second.serial);
  };
  const auto victim = *std::max_element(page.begin(), page.end(), [&](auto a, auto b) { return rank(a) < rank(b); });
  if (rank(victim).first <= counts[address] + 1) {
    return false;
  }
  erase(victim);
  return true;
}

bool ValueStore::make_room(const Endpoint& address, std::size_t cost) {
  for (;;) {
    Endpoint victim = address;
    if (addresses_.of(address) + cost <= limits_.per_address) {
      if (bytes_ + cost <= limits_.total) {
        return true;
      }
      if (bytes_ > 0 && addresses_.of(addresses_.largest()) > limits_.per_address / 16) {
        victim = addresses_.largest();
      }
    }
    if (addresses_.of(victim) == 0) {
      return false;
    }
    erase(by_age_.lower_bound({endpoints_[victim].largest(), 0})->second);
  }
}

bool ValueStore::insert(const Slot& slot, Item item) {
  if (!make_room(item.source.address(), item.cost())) {
    return false;
  }
  if (const auto old = items_.find(slot); old != items_.end()) {
    erase(old);
  }
  item.serial = ++serial_;
  charge(item.source, item.cost(), 0);
  const auto added = items_.emplace(slot, std::move(item)).first;
  by_age_.emplace(std::pair(added->second.source, serial_), added);
  PEERCORE_ASSERT(by_age_.size() == items_.size() && bytes_ <= limits_.total);
  return true;
}

ValueStore::Items::iterator ValueStore::erase(Items::iterator item) {
  charge(item->second.source, 0, item->second.cost());
  by_age_.erase({item->second.source, item->second.serial});
  return items_.erase(item);
}

void ValueStore::charge(const Endpoint& source, std::size_t added, std::size_t removed) {
  const Endpoint address = source.address();
  bytes_ = bytes_ + added - removed;
  addresses_.change(address, added, removed);
  endpoints_[address].change(source, added, removed);
  if (addresses_.of(address) == 0) {
    endpoints_.erase(address);
  }
}

void ValueStore::drop_expired(const Id& key, Seconds now) {
  for (auto at = items_.lower_bound({key, {}}); at != items_.end() && at->first.first == key;) {
    at = at->second.expires <= now ? erase(at) : std::next(at);
  }
}

std::string ValueStore::get(const Id& key, Seconds now) const {
  std::string joined;
  for (auto at = items_.lower_bound({key, {}}); at != items_.end() && at->first.first == key; ++at) {
    const Item& item = at->second;
    if (item.expires <= now) {
      continue;
    }
    if (item.header.empty()) {
      return item.bytes;
    }
    joined.append(joined.empty() ? item.header : std::string_view()).append(item.bytes);
  }
  return joined.empty() ? joined : encode_value(Bytes{joined});
}

std::optional<Id> ValueStore::next_key(const std::optional<Id>& after) const {
  crypto::PublicKey highest;
  highest.fill(0xFF);
  const auto found = after ? items_.upper_bound({*after, highest}) : items_.begin();
  return found == items_.end() ? std::nullopt : std::optional(found->first.first);
}

std::vector<Id> ValueStore::sweep(Seconds now, Seconds interval, std::size_t max) {
  std::vector<Id> due;
  for (auto at = items_.begin(); at != items_.end();) {
    Item& item = at->second;
    if (item.expires <= now) {
      at = erase(at);
      continue;
    }
    if (item.header.empty() && item.refreshed + interval <= now && due.size() < max) {
      item.refreshed = now;
      due.push_back(at->first.first);
    }
    ++at;
  }
  return due;
}

}  // namespace peercore::dht
