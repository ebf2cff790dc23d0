#pragma once

#include <bit>
#include <cfloat>
#include <charconv>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <limits>

#ifdef __SSE2__
#include <emmintrin.h>
#endif

#include "peercore/base/platform/system.hpp"
#include "peercore/wire/json/real.hpp"

// The innermost loops of a JSON reader (RFC 8259, as Python's json module takes it), inline because a call for each
// token would cost as much as the token. All of them look at [at, end) only.
namespace peercore::wire::json {

[[nodiscard]] constexpr bool is_digit(char c) noexcept { return c >= '0' && c <= '9'; }

/// The first byte that is not white space, or `end`.
[[nodiscard]] inline const char* skip_space(const char* at, const char* end) noexcept {
  while (at != end && (*at == ' ' || *at == '\n' || *at == '\r' || *at == '\t')) {
    ++at;
  }
  return at;
}

/// Whether a byte stands for itself inside a string: neither its end, nor an escape, nor a control character, nor part
/// of a character beyond ASCII.
[[nodiscard]] constexpr bool is_plain(char c) noexcept {
  return static_cast<signed char>(c) >= 0x20 && c != '"' && c != '\\';
}

/// Whether json.dumps writes it as it is: all plain ones but DEL.
[[nodiscard]] constexpr bool is_printable(char c) noexcept { return is_plain(c) && c != '\x7f'; }

namespace detail {

template <bool (*Belongs)(char) noexcept>
[[nodiscard]] inline const char* run_end(const char* at, const char* end) noexcept {
#ifdef __SSE2__
  constexpr std::ptrdiff_t kBlock = sizeof(__m128i);
  const __m128i quote = _mm_set1_epi8('"');
  const __m128i backslash = _mm_set1_epi8('\\');
  const __m128i space = _mm_set1_epi8(' ');
  for (; end - at >= kBlock; at += kBlock) {
    const __m128i block = _mm_loadu_si128(reinterpret_cast<const __m128i*>(at));
    // As signed bytes, control characters and all beyond ASCII are less than a space.
    __m128i found = _mm_or_si128(_mm_cmplt_epi8(block, space),
                                 _mm_or_si128(_mm_cmpeq_epi8(block, quote), _mm_cmpeq_epi8(block, backslash)));
    if constexpr (!Belongs('\x7f')) {
      found = _mm_or_si128(found, _mm_cmpeq_epi8(block, _mm_set1_epi8('\x7f')));
    }
    if (const int bits = _mm_movemask_epi8(found); bits != 0) {
      return at + std::countr_zero(static_cast<unsigned>(bits));
    }
  }
#endif
  while (at != end && Belongs(*at)) {
    ++at;
  }
  return at;
}

}  // namespace detail

/// The first byte that is not plain, or `end`.
[[nodiscard]] inline const char* plain_end(const char* at, const char* end) noexcept {
  return detail::run_end<is_plain>(at, end);
}

/// The first byte that json.dumps escapes, or `end`.
[[nodiscard]] inline const char* printable_end(const char* at, const char* end) noexcept {
  return detail::run_end<is_printable>(at, end);
}

enum class NumberKind {
  none,     ///< not a number, or one that is left to Python: too long, or beyond the range of a double
  integer,  ///< no fraction, no exponent
  real,
};

struct Number {
  NumberKind kind = NumberKind::none;
  std::int64_t integer = 0;
  double real = 0;            ///< correctly rounded, as Python's float() of the same text
  const char* end = nullptr;  ///< null only if the text is not a number
};

namespace detail {

// Powers of ten that a double holds exactly.
inline constexpr double kExactPowers[] = {1e0,  1e1,  1e2,  1e3,  1e4,  1e5,  1e6,  1e7,  1e8,  1e9,  1e10, 1e11,
                                          1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18, 1e19, 1e20, 1e21, 1e22};
inline constexpr std::int64_t kMaxExactPower = 22;
inline constexpr std::uint64_t kMaxExactInteger = std::uint64_t{1} << 53U;
// As many decimal digits always fit into 64 bits.
inline constexpr std::ptrdiff_t kSafeDigits = 19;
// No exponent of more digits is read here; its value is only asked for when it is small.
inline constexpr std::ptrdiff_t kMaxExponentDigits = 9;

inline const char* take_digits(const char* at, const char* end, std::uint64_t& value) noexcept {
  for (; at != end && is_digit(*at); ++at) {
    value = value * 10 + static_cast<std::uint64_t>(*at - '0');
  }
  return at;
}

// Whether eight bytes, the first the lowest, are digits.
inline bool are_digits(std::uint64_t eight) noexcept {
  constexpr std::uint64_t kHighHalves = 0xF0F0F0F0F0F0F0F0U;
  constexpr std::uint64_t kZeros = 0x3030303030303030U;
  constexpr std::uint64_t kSixes = 0x0606060606060606U;
  return ((eight & kHighHalves) | ((eight + kSixes) & kHighHalves) >> 4U) == (kZeros | kZeros >> 4U);
}

// Their value: pairs, then fours, then all eight at once.
inline std::uint64_t value_of_digits(std::uint64_t eight) noexcept {
  eight = (eight & 0x0F0F0F0F0F0F0F0FU) * ((10U << 8U) + 1U) >> 8U;
  eight = (eight & 0x00FF00FF00FF00FFU) * ((100U << 16U) + 1U) >> 16U;
  return (eight & 0x0000FFFF0000FFFFU) * ((std::uint64_t{10000} << 32U) + 1U) >> 32U;
}

// Digits of a fraction, of which there are often many.
inline const char* take_many_digits(const char* at, const char* end, std::uint64_t& value) noexcept {
  if constexpr (std::endian::native == std::endian::little) {
    constexpr std::ptrdiff_t kEight = 8;
    for (std::uint64_t eight = 0; end - at >= kEight; at += kEight) {
      std::memcpy(&eight, at, sizeof eight);
      if (!are_digits(eight)) {
        break;
      }
      value = value * 100'000'000 + value_of_digits(eight);
    }
  }
  return take_digits(at, end, value);
}

// The zeros before the first other digit of a number without its sign.
inline std::ptrdiff_t leading_zeros(const char* at, const char* end) noexcept {
  std::ptrdiff_t zeros = 0;
  for (; at != end && (*at == '0' || *at == '.'); ++at) {
    zeros += *at == '0' ? 1 : 0;
  }
  return zeros;
}

// [at, end) of a number's text is not empty and well-formed.
inline Number any_real(const char* at, const char* end) noexcept {
  Number number;
  const auto [stop, error] = platform::parse_double(at, end, number.real);
  if (error == std::errc{} && stop == end) {
    number.kind = NumberKind::real;
  }
  number.end = end;
  return number;
}

}  // namespace detail

/// Reads the number at `at`. What follows it is the caller's business: "01" is the number 0 and then a 1.
[[nodiscard]] inline Number scan_number(const char* const start, const char* end) noexcept {
  using namespace detail;
  const bool negative = start != end && *start == '-';
  const char* const whole = start + (negative ? 1 : 0);
  std::uint64_t mantissa = 0;
  const char* at = whole != end && *whole == '0' ? whole + 1 : take_digits(whole, end, mantissa);
  std::ptrdiff_t digits = at - whole;
  if (digits == 0) {
    return {};
  }
  if (at == end || (*at != '.' && *at != 'e' && *at != 'E')) {
    if (digits > kSafeDigits || mantissa > std::uint64_t{std::numeric_limits<std::int64_t>::max()}) {
      return {NumberKind::none, 0, 0, at};
    }
    const auto magnitude = static_cast<std::int64_t>(mantissa);
    return {NumberKind::integer, negative ? -magnitude : magnitude, 0, at};
  }
  std::int64_t exponent = 0;
  if (*at == '.') {
    const char* const fraction = at + 1;
    at = take_many_digits(fraction, end, mantissa);
    if (at == fraction) {
      return {};
    }
    digits += at - fraction;
    exponent = fraction - at;
  }
  if (at != end && (*at == 'e' || *at == 'E')) {
    ++at;
    const bool down = at != end && *at == '-';
    at += down || (at != end && *at == '+') ? 1 : 0;
    std::uint64_t power = 0;
    const char* const stop = take_digits(at, end, power);
    if (stop == at || stop - at > kMaxExponentDigits) {
      return {NumberKind::none, 0, 0, stop == at ? nullptr : stop};
    }
    at = stop;
    exponent += down ? -static_cast<std::int64_t>(power) : static_cast<std::int64_t>(power);
  }
  if (digits > kSafeDigits && digits - leading_zeros(whole, at) > kSafeDigits) {  // the mantissa has overflowed
    return any_real(start, at);
  }
  const double sign = 1 - 2 * static_cast<int>(negative);  // a branch would be unpredictable in an embedding
  // Both factors are exact, so one rounding: Clinger's fast path. (Not where doubles are computed with more digits.)
  if (FLT_EVAL_METHOD == 0 && mantissa <= kMaxExactInteger && exponent >= -kMaxExactPower &&
      exponent <= kMaxExactPower) {
    const auto exact = static_cast<double>(mantissa);
    const double real = exponent < 0 ? exact / kExactPowers[-exponent] : exact * kExactPowers[exponent];
    return {NumberKind::real, 0, sign * real, at};
  }
  if (exponent <= 0) {
    if (const std::optional<double> real = nearest_double({mantissa, static_cast<std::size_t>(-exponent)})) {
      return {NumberKind::real, 0, sign * *real, at};
    }
  }
  return any_real(start, at);
}

}  // namespace peercore::wire::json
