#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "peercore/base/result.hpp"
#include "peercore/crypto/siphash.hpp"
#include "peercore/registry/limits.hpp"

namespace peercore::registry {

enum class MergePolicy : std::uint8_t { join, v1_2 };

/// How a registry works. Times in the unit of their name.
struct Config {
  std::string node_id;
  MergePolicy merge_policy = MergePolicy::join;
  /// An entry whose last heartbeat is older is expired: no query returns it. v1.2's value.
  std::int64_t expire_after_us = 120'000'000;
  /// How far ahead of this node's clock a stamp or a heartbeat may be. Beyond it the entry is refused.
  /// Nothing: no bound, as in v1.2.
  std::optional<std::int64_t> max_drift_us = 60'000'000;
  /// How long after its HLC a tombstone is kept.
  std::int64_t tombstone_ttl_us = 600'000'000;
  /// Queries return tombstones, as in v1.2.
  bool show_tombstones = false;
  /// `cleanup_expired` leaves this node's own entries, as in v1.2.
  bool keep_own_expired = false;
  /// Own counters go on from what others remember of this node.
  bool restart_safe = true;
  Limits limits;
  /// Seeds the hash tables whose keys peers choose. It is random, to prevent hash flooding.
  crypto::HashKey hash_key;

  /// Refuses negative times and limits that admit nothing or that the table cannot name.
  [[nodiscard]] Result<void> validate() const;
};

}  // namespace peercore::registry
