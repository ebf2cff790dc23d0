#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "peercore/dht/contact.hpp"

namespace peercore::dht {

/// Kademlia's iterative lookup: whom to ask next, and when the k closest nodes have answered. Not thread-safe.
///
/// It keeps kParallel requests in flight until the closest candidate has had its chance, then asks all k at once.
class Lookup {
 public:
  /// Kademlia's α.
  static constexpr std::size_t kParallel = 3;
  /// Ends a lookup that is fed ever closer ids. An honest one takes about thirty.
  static constexpr std::size_t kMaxRequests = 256;

  enum class State : std::uint8_t {
    unasked,
    asked,
    slow,  ///< another is asked in its place, but it is still awaited
    late,  ///< awaited only while nobody has answered
    answered,
    failed,
  };
  struct Candidate {
    Contact contact;
    State state = State::unasked;
    std::uint16_t hops = 1;  ///< 1 from the own table, else one more than the node that named it
  };

  explicit Lookup(const Id& target) : target_(target) {}

  void add(const Contact& contact, std::uint16_t hops);
  /// The next candidate, now `asked`; or null. Pointers are valid until `add`.
  [[nodiscard]] Candidate* next();
  [[nodiscard]] Candidate* find(const Contact& contact);
  /// Call it when `next` has returned null.
  [[nodiscard]] bool done() const noexcept;
  /// Up to k that have answered, the closest first.
  [[nodiscard]] std::vector<Candidate> closest() const;

 private:
  [[nodiscard]] std::vector<Candidate>::iterator position(const Contact& contact);

  Id target_;
  std::vector<Candidate> candidates_;  ///< the closest first
  std::vector<Endpoint> asked_;
};

}  // namespace peercore::dht
