#pragma once

#include <array>
#include <compare>
#include <cstdint>

#include "peercore/crdt/entry.hpp"

namespace peercore::crdt {

/// Which of two states of an entry holds. The two are of the same entity.
///
/// The entries of one entity form a lattice, and this is its join, so replicas that have seen the same states hold the
/// same one, in whatever order, however often. The larger key wins whole:
///
///     (hlc, sum of the vector clock's counts, node_id as bytes, content digest)
///
/// Where the keys are equal the contents are, and three things remain: the later `last_heartbeat` (of two texts for one
/// moment the larger offset), the larger `version`, and of (signature, public key) the larger pair as bytes, where none
/// is below any. HLCs are merged on receipt, so what happened after is larger: the order keeps causality.
enum class Winner : std::uint8_t { mine, theirs, both };

struct Joined {
  /// `mine`: nothing changes. `theirs`: the larger key, take it as it is. `both`: the keys are equal and `view` differs
  /// from `mine` in nothing but `last_heartbeat`, `version`, or signature and key.
  Winner winner = Winner::mine;
  EntryView view;  ///< the state that holds: views of the bytes of `mine` and `theirs`
};

[[nodiscard]] Joined join(const EntryView& mine, const EntryView& theirs);

/// v1.2's rule: a vector clock that is after wins, else the larger HLC, else `mine` only if its
/// node id is larger. Not associative. Only `mine` or `theirs`. (Bytes of UTF-8 sort as Python sorts code points.)
[[nodiscard]] Winner v1_2_winner(const EntryView& mine, const EntryView& theirs);

/// Whether two states are equal in every field but `last_heartbeat`, which is the one that no signature covers.
[[nodiscard]] bool same_but_heartbeat(const EntryView& a, const EntryView& b);

/// SHA-256 over everything but `last_heartbeat`, `version`, signatures and `public_key`. The bytes are in
/// docs/internals/formats/registry_gossip.md.
[[nodiscard]] std::array<std::uint8_t, 32> content_digest(const EntryView& entry);

/// First 8 bytes of SHA-256 over all of the entry, never 0: what replicas compare to find where they differ.
[[nodiscard]] std::uint64_t fingerprint(const EntryView& entry);

}  // namespace peercore::crdt
