#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

namespace peercore {

/// A wall-clock time as ISO 8601 text holds it: microseconds since the Unix epoch, and the offset that it was written
/// with, in seconds east of UTC. Two times are the same moment when their microseconds are equal.
struct ZonedTime {
  std::int64_t us = 0;
  std::int32_t offset_s = 0;

  friend bool operator==(const ZonedTime&, const ZonedTime&) = default;
};

/// First and last moment that has a text form: the years 1 to 9999, UTC.
inline constexpr std::int64_t kEarliestUs = -62'135'596'800'000'000;
inline constexpr std::int64_t kLatestUs = 253'402'300'799'999'999;

/// Appends to `out` what Python's `datetime.isoformat()` gives: `2026-01-02T03:04:05.678900+00:00`, without a fraction
/// that is zero; the offset has seconds only when they are not zero. The moment is clamped to the range above; it is
/// written in UTC when the offset is a day or more, or takes the date out of the years 1 to 9999.
void append_iso(ZonedTime time, std::string& out);

/// Bytes of the longest one: `2026-01-02T03:04:05.678900+00:00:00`.
inline constexpr std::size_t kMaxIsoBytes = 35;
/// The same into `kMaxIsoBytes` bytes; returns how many there are.
[[nodiscard]] std::size_t write_iso(ZonedTime time, char* out) noexcept;

/// How a text without an offset is read.
enum class NaiveTime : std::uint8_t { as_utc, refused };

/// Reads `YYYY-MM-DD`, a `T` or a space, `HH:MM[:SS[.f]]` with 1 to 9 digits of fraction (those beyond 6 are cut off),
/// and `Z`, `+HH:MM`, `+HHMM`, `+HH:MM:SS` or no offset. Nothing for any other text, for offsets of a day or more, and
/// for moments outside the range above.
[[nodiscard]] std::optional<ZonedTime> parse_iso(std::string_view text, NaiveTime naive = NaiveTime::as_utc);

/// The date of the time that was read last.
struct RecentDate {
  std::array<char, 10> text{'1', '9', '7', '0', '-', '0', '1', '-', '0', '1'};
  std::int64_t midnight_s = 0;  ///< since the Unix epoch
};
/// The same for many times in a row: they mostly share a date, which is parsed once.
[[nodiscard]] std::optional<ZonedTime> parse_iso(std::string_view text, NaiveTime naive, RecentDate& recent);

}  // namespace peercore
