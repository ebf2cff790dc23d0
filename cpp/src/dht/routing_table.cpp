#include "peercore/dht/routing_table.hpp"

#include <algorithm>

namespace peercore::dht {
namespace {

using Entries = std::vector<RoutingTable::Entry>;

Entries::iterator find_id(Entries& entries, const Id& id) {
  return std::find_if(entries.begin(), entries.end(), [&](const auto& entry) {
    return std::memcmp(entry.contact.id.data(), id.data(), id.size()) == 0;
  });
}

}  // namespace

RoutingTable::Seen RoutingTable::seen(const Contact& contact, Seconds now) {
  Bucket* bucket = &buckets_[bucket_index(contact.id)];
  for (Entries* entries : {&bucket->entries, &bucket->replacements}) {
    if (const auto found = find_id(*entries, contact.id); found != entries->end()) {
      if (found->contact.endpoint != contact.endpoint) {
        return Seen::refused;  // else anybody could redirect an id
      }
      found->last_seen = now;
      std::rotate(found, found + 1, entries->end());
      return entries == &bucket->entries ? Seen::known : Seen::cached;
    }
  }
  if (contact.id == self_ || (contact.endpoint != Endpoint{} && id_at(contact.endpoint)) || subnet_is_full(contact)) {
    return Seen::refused;
  }
  while (bucket->entries.size() >= k_ && bucket == &buckets_.back() && buckets_.size() < kIdBits) {
    split();
    bucket = &buckets_[bucket_index(contact.id)];
  }
  if (bucket->entries.size() < k_) {
    bucket->entries.push_back({contact, now});
    return Seen::added;
  }
  bucket->replacements.push_back({contact, now});
  if (bucket->replacements.size() > cache_size_) {
    bucket->replacements.erase(bucket->replacements.begin());
  }
  return Seen::cached;
}

// The last bucket has no replacements: it is split before it needs any.
void RoutingTable::split() {
  const Entries all = std::move(buckets_.back().entries);
  buckets_.back().entries.clear();
  buckets_.emplace_back();
  for (const Entry& entry : all) {
    buckets_[bucket_index(entry.contact.id)].entries.push_back(entry);
  }
}

// Replacements count too, so that they can be promoted unchecked. The bucket is the one that all splits would give.
bool RoutingTable::subnet_is_full(const Contact& contact) const {
  if (!contact.endpoint.is_public()) {
    return false;
  }
  const Endpoint subnet = contact.endpoint.subnet();
  const std::size_t depth = shared_prefix(self_, contact.id);
  std::size_t in_table = 0, in_bucket = 0;
  for (const Bucket& bucket : buckets_) {
    for (const Entries* entries : {&bucket.entries, &bucket.replacements}) {
      for (const Entry& entry : *entries) {
        if (entry.contact.endpoint.subnet() == subnet) {
          ++in_table;
          in_bucket += shared_prefix(self_, entry.contact.id) == depth ? 1U : 0U;
        }
      }
    }
  }
  return in_table >= kSubnetPerTable || in_bucket >= kSubnetPerBucket;
}

bool RoutingTable::remove(const Id& id) {
  Bucket& bucket = buckets_[bucket_index(id)];
  Entries& entries = bucket.entries;
  Entries& replacements = bucket.replacements;
  std::erase_if(replacements, [&](const Entry& entry) { return entry.contact.id == id; });
  const auto found = find_id(entries, id);
  if (found == entries.end()) {
    return false;
  }
  entries.erase(found);
  if (!replacements.empty()) {
    const auto later = [&](const Entry& entry) { return entry.last_seen > replacements.back().last_seen; };
    entries.insert(std::find_if(entries.begin(), entries.end(), later), replacements.back());
    replacements.pop_back();
  }
  return true;
}

std::optional<Id> RoutingTable::id_at(const Endpoint& endpoint) const {
  for (const Bucket& bucket : buckets_) {
    for (const Entries* entries : {&bucket.entries, &bucket.replacements}) {
      for (const Entry& entry : *entries) {
        if (entry.contact.endpoint == endpoint) {
          return entry.contact.id;
        }
      }
    }
  }
  return std::nullopt;
}

// Each bucket is one range of distances from any target. Where the target's bit differs from the own, that bucket is
// closer than all later ones; otherwise it is farther. `visit` returns whether to go on.
template <class Visit>
void RoutingTable::visit_by_distance(const Id& target, Visit visit) const {
  const std::size_t last = buckets_.size() - 1;
  for (std::size_t i = 0; i <= last; ++i) {
    if ((i == last || bit(target, i) != bit(self_, i)) && !visit(buckets_[i].entries)) {
      return;
    }
  }
  for (std::size_t i = last; i-- > 0;) {
    if (bit(target, i) == bit(self_, i) && !visit(buckets_[i].entries)) {
      return;
    }
  }
}

std::vector<Contact> RoutingTable::closest(const Id& target, std::size_t count, const Endpoint* like) const {
  std::vector<Contact> found;
  found.reserve(std::min(count, size()));
  std::vector<const Contact*> sorted;
  visit_by_distance(target, [&](const Entries& entries) {
    sorted.resize(entries.size());
    std::transform(entries.begin(), entries.end(), sorted.begin(), [](const Entry& entry) { return &entry.contact; });
    std::sort(sorted.begin(), sorted.end(), [&](auto* one, auto* other) { return closer(one->id, other->id, target); });
    for (std::size_t i = 0; i < sorted.size() && found.size() < count; ++i) {
      if (like == nullptr || sorted[i]->endpoint.is_v4() == like->is_v4()) {
        found.push_back(*sorted[i]);
      }
    }
    return found.size() < count;
  });
  return found;
}

bool RoutingTable::is_among_closest(const Id& id, const Id& target, std::size_t count) const {
  std::size_t ahead = 0;
  visit_by_distance(target, [&](const Entries& entries) {
    const auto is_ahead = [&](const Entry& entry) { return closer(entry.contact.id, id, target); };
    const auto here = static_cast<std::size_t>(std::count_if(entries.begin(), entries.end(), is_ahead));
    ahead += here;
    return here == entries.size() && ahead < count;
  });
  return ahead < count;
}

std::size_t RoutingTable::bucket_index(const Id& id) const noexcept {
  return std::min(shared_prefix(self_, id), buckets_.size() - 1);
}

std::size_t RoutingTable::size() const noexcept {
  std::size_t total = 0;
  for (const Bucket& bucket : buckets_) {
    total += bucket.entries.size();
  }
  return total;
}

}  // namespace peercore::dht
