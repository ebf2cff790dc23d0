#pragma once

#include <string>

#include "registry/gossip_node.hpp"

namespace peercore::registry::sim {

/// The message as Python's `json.dumps` writes its dict (docs/internals/formats/registry_gossip.md). Texts of simulated
/// entries need no escapes.
[[nodiscard]] std::string wire_text(const testing::Message& message);

}  // namespace peercore::registry::sim
