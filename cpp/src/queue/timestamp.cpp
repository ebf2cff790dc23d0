#include "peercore/queue/timestamp.hpp"

#include <algorithm>
#include <cstddef>

#include "peercore/base/iso_time.hpp"

namespace peercore::queue {
namespace {

using std::chrono::microseconds;

constexpr std::size_t kDateLength = 10;     // 2026-11-20
constexpr std::size_t kSecondsLength = 19;  // 2026-11-20 23:47:41
constexpr std::size_t kOffsetLength = 6;    // +00:00
constexpr std::size_t kMaxDigits = 6;       // of a fraction

// This file's forms are the ones of `parse_iso` with seconds, a shorter fraction, and one way to write an offset.
bool is_form_of_queue(std::string_view text) noexcept {
  if (text.size() < kSecondsLength || text[kSecondsLength - 3] != ':') {
    return false;
  }
  std::string_view rest = text.substr(kSecondsLength);
  if (!rest.empty() && rest.front() == '.') {
    const std::size_t end = std::min(rest.find_first_not_of("0123456789", 1), rest.size());
    if (end > 1 + kMaxDigits) {
      return false;
    }
    rest.remove_prefix(end);
  }
  return rest.size() <= 1 || rest.size() == kOffsetLength;
}

}  // namespace

std::string to_text(Instant instant) {
  std::string text;
  append_iso({instant.time_since_epoch().count(), 0}, text);
  text[kDateLength] = ' ';
  return text;
}

std::string to_seconds_text(Instant instant) {
  std::string text = to_text(instant);
  text.resize(kSecondsLength);
  return text;
}

std::optional<Instant> parse_instant(std::string_view text) {
  const std::optional<ZonedTime> time = is_form_of_queue(text) ? parse_iso(text) : std::nullopt;
  return time ? std::optional(Instant{microseconds{time->us}}) : std::nullopt;
}

}  // namespace peercore::queue
