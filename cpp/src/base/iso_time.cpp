#include "peercore/base/iso_time.hpp"

#include <algorithm>
#include <array>
#include <bit>
#include <cstddef>
#include <cstring>

namespace peercore {
namespace {

constexpr std::int64_t kUsPerSecond = 1'000'000;
constexpr std::int32_t kSecondsPerDay = 86'400;

// Days and seconds are counted from 0000-03-01: the leap day is then the last of its year, which makes the calendar
// plain arithmetic, and no moment in range is negative. (Howard Hinnant, "chrono-Compatible Low-Level Date
// Algorithms".)
constexpr std::int64_t kDaysToEpoch = 719'468;
constexpr std::uint32_t kDaysPerEra = 146'097;  // 400 years

constexpr std::array<char, 200> two_digit_table() {
  std::array<char, 200> table{};
  for (std::size_t number = 0; number < 100; ++number) {
    table[2 * number] = static_cast<char>('0' + number / 10);
    table[2 * number + 1] = static_cast<char>('0' + number % 10);
  }
  return table;
}
constexpr std::array<char, 200> kTwoDigits = two_digit_table();

char* put_two(char* at, std::uint32_t number) noexcept {
  std::memcpy(at, &kTwoDigits[std::size_t{2} * number], 2);
  return at + 2;
}

char* put_char(char* at, char character) noexcept {
  *at = character;
  return at + 1;
}

// `days` since 0000-03-01, below 2^32.
char* put_date(char* at, std::uint32_t days) noexcept {
  const std::uint32_t era = days / kDaysPerEra;
  const std::uint32_t day_of_era = days % kDaysPerEra;
  const std::uint32_t year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36'524 - day_of_era / 146'096) / 365;
  const std::uint32_t day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
  const std::uint32_t month_from_march = (5 * day_of_year + 2) / 153;
  const std::uint32_t day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
  const std::uint32_t month = month_from_march < 10 ? month_from_march + 3 : month_from_march - 9;
  const std::uint32_t year = year_of_era + era * 400 + (month <= 2 ? 1U : 0U);
  at = put_two(put_two(at, year / 100), year % 100);
  at = put_two(put_char(at, '-'), month);
  return put_two(put_char(at, '-'), day);
}

char* put_clock(char* at, std::uint32_t second_of_day) noexcept {
  at = put_two(at, second_of_day / 3600);
  at = put_two(put_char(at, ':'), second_of_day / 60 % 60);
  return put_two(put_char(at, ':'), second_of_day % 60);
}

char* put_fraction(char* at, std::uint32_t us) noexcept {
  at = put_two(put_char(at, '.'), us / 10'000);
  return put_two(put_two(at, us / 100 % 100), us % 100);
}

char* put_offset(char* at, std::int32_t offset_s) noexcept {
  const auto seconds = static_cast<std::uint32_t>(offset_s < 0 ? -offset_s : offset_s);
  at = put_two(put_char(at, offset_s < 0 ? '-' : '+'), seconds / 3600);
  at = put_two(put_char(at, ':'), seconds / 60 % 60);
  return seconds % 60 == 0 ? at : put_two(put_char(at, ':'), seconds % 60);
}

// Days since 0000-03-01 of a date from year 1 on.
std::int64_t days_of(std::uint32_t year, std::uint32_t month, std::uint32_t day) noexcept {
  const std::uint32_t shifted_year = month <= 2 ? year - 1 : year;
  const std::uint32_t month_from_march = month <= 2 ? month + 9 : month - 3;
  const std::uint32_t day_of_year = (153 * month_from_march + 2) / 5 + day - 1;
  return std::int64_t{365} * shifted_year + shifted_year / 4 - shifted_year / 100 + shifted_year / 400 + day_of_year;
}

std::uint32_t days_in_month(std::uint32_t year, std::uint32_t month) noexcept {
  constexpr std::array<std::uint8_t, 12> kDays{31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31};
  const bool is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
  return month == 2 && is_leap ? 29 : kDays[month - 1];
}

// Takes a text apart from the left. Once something was not as asked, `failed` stays true.
class Reader {
 public:
  explicit Reader(std::string_view text) noexcept : at_(text.data()), end_(text.data() + text.size()) {}

  [[nodiscard]] bool failed() const noexcept { return failed_; }
  [[nodiscard]] bool done() const noexcept { return at_ == end_; }
  [[nodiscard]] bool digit_follows() const noexcept { return at_ != end_ && digit(*at_) < 10; }

  std::uint32_t one() noexcept {
    const std::uint32_t value = at_ == end_ ? 10 : digit(*at_);
    if (value >= 10) {
      failed_ = true;
      return 0;
    }
    ++at_;
    return value;
  }

  std::uint32_t two() noexcept {
    if (end_ - at_ < 2) {
      failed_ = true;
      return 0;
    }
    const std::uint32_t tens = digit(at_[0]);
    const std::uint32_t ones = digit(at_[1]);
    at_ += 2;
    demand(tens < 10 && ones < 10);
    return failed_ ? 0 : 10 * tens + ones;
  }

  bool take(char wanted) noexcept {
    if (at_ == end_ || *at_ != wanted) {
      return false;
    }
    ++at_;
    return true;
  }

  void demand(bool holds) noexcept { failed_ = failed_ || !holds; }

 private:
  static std::uint32_t digit(char character) noexcept {
    return static_cast<std::uint32_t>(static_cast<unsigned char>(character)) - '0';
  }

  const char* at_;
  const char* end_;
  bool failed_ = false;
};

// Seconds since the Unix epoch at midnight.
std::int64_t read_date(Reader& reader) noexcept {
  const std::uint32_t century = reader.two();
  const std::uint32_t year = 100 * century + reader.two();
  reader.demand(reader.take('-'));
  const std::uint32_t month = reader.two();
  reader.demand(reader.take('-'));
  const std::uint32_t day = reader.two();
  reader.demand(year >= 1 && month >= 1 && month <= 12 && day >= 1);
  reader.demand(!reader.failed() && day <= days_in_month(year, month));
  return reader.failed() ? 0 : (days_of(year, month, day) - kDaysToEpoch) * kSecondsPerDay;
}

std::uint32_t read_fraction(Reader& reader) noexcept {
  constexpr int kKept = 6;
  constexpr int kMaxDigits = 9;
  std::uint32_t us = reader.one();
  int digits = 1;
  for (; digits < kMaxDigits && reader.digit_follows(); ++digits) {
    const std::uint32_t next = reader.one();
    us = digits < kKept ? 10 * us + next : us;
  }
  for (; digits < kKept; ++digits) {
    us *= 10;
  }
  return us;
}

// Microseconds since midnight.
std::int64_t read_clock(Reader& reader) noexcept {
  const std::uint32_t hour = reader.two();
  reader.demand(reader.take(':'));
  const std::uint32_t minute = reader.two();
  const bool has_seconds = reader.take(':');
  const std::uint32_t second = has_seconds ? reader.two() : 0;
  reader.demand(hour < 24 && minute < 60 && second < 60);
  const std::uint32_t us = has_seconds && reader.take('.') ? read_fraction(reader) : 0;
  return (3600 * hour + 60 * minute + second) * kUsPerSecond + us;
}

std::int32_t read_offset(Reader& reader) noexcept {
  if (reader.take('Z')) {
    return 0;
  }
  const bool is_west = reader.take('-');
  reader.demand(is_west || reader.take('+'));
  const std::uint32_t hour = reader.two();
  const bool has_colon = reader.take(':');
  const std::uint32_t minute = reader.two();
  const std::uint32_t second = has_colon && reader.take(':') ? reader.two() : 0;
  reader.demand(hour < 24 && minute < 60 && second < 60);
  const auto seconds = static_cast<std::int32_t>(3600 * hour + 60 * minute + second);
  return is_west ? -seconds : seconds;
}

// Eight characters as a word whose lowest byte is the first; 0 stands for any digit.
struct Pattern {
  consteval explicit Pattern(const char (&text)[9]) {
    for (unsigned i = 0; i < 8; ++i) {
      characters |= std::uint64_t{static_cast<unsigned char>(text[i])} << 8 * i;
      fixed |= text[i] == '0' ? 0 : std::uint64_t{0xff} << 8 * i;
    }
  }
  std::uint64_t characters = 0;
  std::uint64_t fixed = 0;
};

// Reads the numbers of eight characters with a few operations for all of them.
class Eight {
 public:
  Eight(const char* text, const Pattern& pattern) noexcept {
    constexpr std::uint64_t kEach = 0x0101010101010101U;
    std::uint64_t word = 0;
    std::memcpy(&word, text, sizeof word);
    word ^= pattern.characters;  // a digit's value; 0 where the pattern's own character is
    wrong_ = (((word + kEach * (0x7f - 9)) | word) & kEach * 0x80) != 0 || (word & pattern.fixed) != 0;
    digits_ = word;
    pairs_ = word * 10 + (word >> 8U);
  }

  [[nodiscard]] bool wrong() const noexcept { return wrong_; }
  [[nodiscard]] std::uint32_t one(unsigned at) const noexcept { return digits_ >> 8 * at & 0xffU; }
  // The number that the digits at `at` and behind it are.
  [[nodiscard]] std::uint32_t two(unsigned at) const noexcept { return pairs_ >> 8 * at & 0xffU; }

 private:
  std::uint64_t digits_ = 0;
  std::uint64_t pairs_ = 0;
  bool wrong_ = false;
};

// `2026-01-02`, as its midnight.
bool read_usual_date(std::string_view text, RecentDate& out) noexcept {
  const Eight first(text.data(), Pattern("0000-00-"));
  const Eight second(text.data() + 2, Pattern("00-00-00"));
  const std::uint32_t year = 100 * first.two(0) + first.two(2);
  const std::uint32_t month = first.two(5);
  const std::uint32_t day = second.two(6);
  if (first.wrong() || second.wrong() || year < 1 || month - 1 >= 12 || day < 1 || day > days_in_month(year, month)) {
    return false;
  }
  std::memcpy(out.text.data(), text.data(), out.text.size());
  out.midnight_s = (days_of(year, month, day) - kDaysToEpoch) * kSecondsPerDay;
  return true;
}

// What isoformat() gives for a time in UTC with a fraction, and nearly all that arrives: `2026-01-02T03:04:05.678900`
// and `+00:00`. False for any other text, be it valid.
bool parse_usual(std::string_view text, RecentDate& recent, std::int64_t& us_since_epoch) noexcept {
  if (std::endian::native != std::endian::little || text.size() != 32 ||
      (std::memcmp(text.data(), recent.text.data(), recent.text.size()) != 0 && !read_usual_date(text, recent))) {
    return false;
  }
  const Eight clock(text.data() + 10, Pattern("T00:00:0"));
  const Eight fraction(text.data() + 18, Pattern("0.000000"));
  const Eight offset(text.data() + 24, Pattern("00+00:00"));
  const std::uint32_t hour = clock.two(1);
  const std::uint32_t minute = clock.two(4);
  const std::uint32_t second = 10 * clock.one(7) + fraction.one(0);
  const std::uint32_t us = 10'000 * fraction.two(2) + 100 * fraction.two(4) + fraction.two(6);
  if (clock.wrong() || fraction.wrong() || offset.wrong() || hour >= 24 || minute >= 60 || second >= 60 ||
      offset.two(3) != 0 || offset.two(6) != 0) {
    return false;
  }
  const std::uint32_t second_of_day = 3600 * hour + 60 * minute + second;
  us_since_epoch = (recent.midnight_s + second_of_day) * kUsPerSecond + us;
  return true;
}

}  // namespace

void append_iso(ZonedTime time, std::string& out) {
  char text[kMaxIsoBytes];
  out.append(text, write_iso(time, text));
}

std::size_t write_iso(ZonedTime time, char* out) noexcept {
  std::int64_t us = std::clamp(time.us, kEarliestUs, kLatestUs);
  std::int32_t offset_s = time.offset_s > -kSecondsPerDay && time.offset_s < kSecondsPerDay ? time.offset_s : 0;
  const std::int64_t local = us + offset_s * kUsPerSecond;
  if (local < kEarliestUs || local > kLatestUs) {
    offset_s = 0;
  } else {
    us = local;
  }
  const auto since_origin = static_cast<std::uint64_t>(us + kDaysToEpoch * kSecondsPerDay * kUsPerSecond);
  const std::uint64_t seconds = since_origin / kUsPerSecond;
  const auto fraction = static_cast<std::uint32_t>(since_origin % kUsPerSecond);
  char* at = put_date(out, static_cast<std::uint32_t>(seconds / kSecondsPerDay));
  at = put_clock(put_char(at, 'T'), static_cast<std::uint32_t>(seconds % kSecondsPerDay));
  at = fraction == 0 ? at : put_fraction(at, fraction);
  at = put_offset(at, offset_s);
  return static_cast<std::size_t>(at - out);
}

std::optional<ZonedTime> parse_iso(std::string_view text, NaiveTime naive) {
  RecentDate none;
  return parse_iso(text, naive, none);
}

std::optional<ZonedTime> parse_iso(std::string_view text, NaiveTime naive, RecentDate& recent) {
  if (std::int64_t usual = 0; parse_usual(text, recent, usual)) {
    return ZonedTime{usual, 0};
  }
  Reader reader(text);
  const std::int64_t midnight = read_date(reader);
  reader.demand(reader.take('T') || reader.take(' '));
  const std::int64_t time_of_day = read_clock(reader);
  std::int32_t offset_s = 0;
  if (!reader.done()) {
    offset_s = read_offset(reader);
  } else {
    reader.demand(naive == NaiveTime::as_utc);
  }
  const std::int64_t us = (midnight - offset_s) * kUsPerSecond + time_of_day;
  if (reader.failed() || !reader.done() || us < kEarliestUs || us > kLatestUs) {
    return std::nullopt;
  }
  return ZonedTime{us, offset_s};
}

}  // namespace peercore
