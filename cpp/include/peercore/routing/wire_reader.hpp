#pragma once

#include <string_view>
#include <vector>

#include "peercore/routing/multi_hop_message.hpp"

namespace peercore::routing {

/// Reads what `append_wire` writes into a new `message`, so that a relay between native nodes builds no objects for
/// what it passes on. The payload is checked to be a JSON object and stays the text that it is. The message points into
/// `text`, and into `path`, which is room that serves one message after another.
///
/// False for every other text, JSON or not, and for names with escapes or beyond ASCII: those are for a general reader,
/// which says what is wrong with them. `message` is of no use then. The limits are those of `Forwarding`.
[[nodiscard]] bool read_wire(std::string_view text, std::vector<std::string_view>& path, HopMessage& message);

}  // namespace peercore::routing
