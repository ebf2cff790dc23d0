#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <optional>

#include "peercore/base/clock.hpp"
#include "peercore/members/state.hpp"

namespace peercore::members {

struct Member {
  RecordPtr record;
  State state;
  Seconds since{};           ///< When it last refuted, came under suspicion, or ceased to live.
  std::uint64_t source = 0;  ///< The first word of the id of the neighbour that brought the record.
};

/// The known members in the order of the ring, with their digests, and the last states of forgotten ones.
class Table {
 public:
  static constexpr std::size_t kMaxBytes = std::size_t{16} << 20U;
  /// A record counts as at least this, which limits the table to 8,192 members.
  static constexpr std::size_t kMinCost = 2048;
  static constexpr std::size_t kMaxTombstones = 4096;

  [[nodiscard]] const Member* find(const Id& id) const;
  [[nodiscard]] const State* find_tombstone(const Id& id) const;
  [[nodiscard]] const std::map<Id, Member>& all() const noexcept { return members_; }
  [[nodiscard]] std::size_t living() const noexcept { return living_; }
  [[nodiscard]] const Digests& digests() const noexcept { return digests_; }
  [[nodiscard]] std::uint32_t digest() const noexcept;

  void put(const Member& member);
  /// A member that has ceased to live leaves a tombstone.
  void erase(const Id& id);
  /// Returns whom to erase if the table is too large. Keys cost nothing, so the source that has brought the most loses
  /// a member: one that is not living, or else its latest.
  [[nodiscard]] std::optional<Id> excess(const Id& own) const;

  /// Visits the members that follow `start` in the ring, for as long as `visit(id, member)` returns true.
  template <class Visit>
  void walk(const Id& start, Visit visit) const {
    auto at = members_.upper_bound(start);
    for (std::size_t left = members_.size(); left > 0; --left, ++at) {
      at = at == members_.end() ? members_.begin() : at;
      if (at->first == start || !visit(at->first, at->second)) {
        return;
      }
    }
  }

 private:
  void count(const Member& member, bool is_added);

  std::map<Id, Member> members_;
  std::map<Id, State> tombstones_;
  std::deque<Id> tombstone_order_;
  Digests digests_{};
  std::size_t living_ = 0;
  std::size_t cost_ = 0;
};

}  // namespace peercore::members
