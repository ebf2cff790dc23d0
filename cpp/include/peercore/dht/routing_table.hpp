#pragma once

#include <cstddef>
#include <vector>

#include "peercore/dht/contact.hpp"

namespace peercore::dht {

/// Kademlia's k-buckets with a replacement cache (Maymounkov and Mazières, 2002, sections 2.4 and 4.1).
///
/// Bucket i holds the ids that share exactly i leading bits with the own id. The last holds all nearer ones too, and is
/// split when it overflows. An id and an endpoint each occur once; a contact without an endpoint is exempt from the
/// rules on endpoints, for an owner that keeps host names or other data by id. Not thread-safe.
class RoutingTable {
 public:
  /// Contacts from one public subnet, so that one party cannot surround the node.
  static constexpr std::size_t kSubnetPerBucket = 2;
  static constexpr std::size_t kSubnetPerTable = 10;

  struct Entry {
    Contact contact;
    Seconds last_seen{0};
  };
  /// Both least recently seen first.
  struct Bucket {
    std::vector<Entry> entries;
    std::vector<Entry> replacements;
  };
  enum class Seen : std::uint8_t {
    added,
    known,
    cached,   ///< its bucket is full
    refused,  ///< the own id, an id or endpoint that another contact has, or a crowded subnet
  };

  /// `k` is at least 1. `cache_size`: replacements for each bucket.
  RoutingTable(const Id& self, std::size_t k, std::size_t cache_size) : self_(self), k_(k), cache_size_(cache_size) {}

  /// Notes that a contact is alive.
  Seen seen(const Contact& contact, Seconds now);
  /// The most recently seen replacement takes its place. False if the id was not in a bucket.
  bool remove(const Id& id);
  /// The contact or replacement at `endpoint`, if any.
  [[nodiscard]] std::optional<Id> id_at(const Endpoint& endpoint) const;

  /// Up to `count` contacts, the closest to `target` first. With `like`, only those of its IP version.
  [[nodiscard]] std::vector<Contact> closest(const Id& target, std::size_t count, const Endpoint* like = nullptr) const;
  /// Whether fewer than `count` contacts are closer to `target` than `id` is.
  [[nodiscard]] bool is_among_closest(const Id& id, const Id& target, std::size_t count) const;

  [[nodiscard]] std::size_t bucket_index(const Id& id) const noexcept;
  [[nodiscard]] const std::vector<Bucket>& buckets() const noexcept { return buckets_; }
  [[nodiscard]] std::size_t size() const noexcept;

 private:
  template <class Visit>
  void visit_by_distance(const Id& target, Visit visit) const;
  [[nodiscard]] bool subnet_is_full(const Contact& contact) const;
  void split();

  Id self_;
  std::size_t k_;
  std::size_t cache_size_;
  std::vector<Bucket> buckets_{1};
};

}  // namespace peercore::dht
