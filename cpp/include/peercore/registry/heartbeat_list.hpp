#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "peercore/base/iso_time.hpp"

namespace peercore::registry {

/// One entry in a heartbeat list, which is a digest of versions that also carries what a heartbeat changes. A peer that
/// has the rest of the entry already takes the heartbeat from the list, at a tenth of the entry's size.
/// The format is in docs/internals/formats/registry_gossip.md.
struct ListedHeartbeat {
  /// Identifies the rest of the entry; see `Registry::static_fingerprint`.
  std::uint64_t static_fingerprint = 0;
  ZonedTime last_heartbeat;
  std::int64_t version = 0;
  /// The sender takes a newer heartbeat only as part of a whole entry, because its application checks each entry.
  bool needs_entry = false;

  friend bool operator==(const ListedHeartbeat&, const ListedHeartbeat&) = default;
};

/// The length of one item in the text form. A text that is cut at a multiple of this is a valid, shorter list.
inline constexpr std::size_t kListedHeartbeatChars = 40;

[[nodiscard]] std::string encode_heartbeats(const std::vector<ListedHeartbeat>& list);
/// Returns nothing for a malformed text. The text is remote input, and merging checks the times and versions in it.
[[nodiscard]] std::optional<std::vector<ListedHeartbeat>> decode_heartbeats(std::string_view text);

}  // namespace peercore::registry
