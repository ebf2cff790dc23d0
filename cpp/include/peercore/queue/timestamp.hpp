#pragma once

#include <chrono>
#include <optional>
#include <string>
#include <string_view>

namespace peercore::queue {

/// A point in time as the queue's file holds it: microseconds since the Unix epoch, UTC. Wall clock, because files
/// outlive processes.
using Instant = std::chrono::sys_time<std::chrono::microseconds>;

/// First and last instant that has a text form: the years 1 to 9999.
inline constexpr Instant kEarliest = std::chrono::sys_days{std::chrono::year{1} / 1 / 1};
inline constexpr Instant kLatest =
    Instant{std::chrono::sys_days{std::chrono::year{10000} / 1 / 1}} - std::chrono::microseconds{1};

/// `2026-11-23 23:47:41.279780+00:00`, without the fraction when it is zero. v1.2 compares these columns as text: the
/// byte order of two such texts is the order of their times. The instant is clamped to the range above.
[[nodiscard]] std::string to_text(Instant instant);

/// `2026-11-20 23:47:41`, the form of SQLite's CURRENT_TIMESTAMP. The fraction is cut off.
[[nodiscard]] std::string to_seconds_text(Instant instant);

/// Reads every form that v1.2 or this library writes: 19 characters with an optional fraction of 1 to 6 digits and an
/// optional offset `+HH:MM`, `-HH:MM` or `Z`; a `T` may replace the space. No offset means UTC. Nothing for any other
/// text, and for times outside the range above.
[[nodiscard]] std::optional<Instant> parse_instant(std::string_view text);

}  // namespace peercore::queue
