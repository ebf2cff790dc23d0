#pragma once

#include <array>
#include <chrono>
#include <cstdint>
#include <string>

namespace peercore::queue {

/// The id of a message enqueued at `now` (since 1970): UUID4 text as v1.2's (RFC 9562: lower-case, version 4), of which
/// 48 bits come from the clock and 74 from `random`.
///
/// Ids made at about the same time are neighbours in the file's index of ids. A transaction that stores a hundred
/// messages then changes one or two pages of that index; wholly random ids change a hundred once the index is large. An
/// id cannot be guessed: 74 random bits are as many as UUID7 has. The time in it is that of the row's `created_at`. A
/// clock that is set back costs order and nothing else.
[[nodiscard]] std::string make_message_id(std::chrono::nanoseconds now, std::array<std::uint8_t, 10> random);

}  // namespace peercore::queue
