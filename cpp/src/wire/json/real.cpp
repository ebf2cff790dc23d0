#include "peercore/wire/json/real.hpp"

#include <algorithm>
#include <charconv>
#include <cmath>
#include <cstring>

#include "peercore/base/big_endian.hpp"

namespace peercore::wire::json {
namespace {

// Beyond these, repr() uses an exponent.
constexpr double kMinFixed = 1e-4;
constexpr double kMinScientific = 1e16;

constexpr std::uint64_t kHundredMillion = 100'000'000;
constexpr std::uint64_t kZeroCharacters = 0x3030303030303030U;

// The eight digits of a number below 10^8, each in a byte, the first in the highest. Each step splits all parts of the
// word at once, and divides by multiplying.
std::uint64_t eight_digits(std::uint64_t number) noexcept {
  const std::uint64_t fours = number / 10'000 << 32U | number % 10'000;
  const std::uint64_t hundreds = (fours * 10'486 >> 20U) & 0x0000007F0000007FU;
  const std::uint64_t pairs = hundreds << 16U | (fours - 100 * hundreds);
  const std::uint64_t tens = (pairs * 103 >> 10U) & 0x000F000F000F000FU;
  return tens << 8U | (pairs - 10 * tens);
}

// Writes a result of `shortest_decimal` from `kMinFixed` on, with at least one digit on each side of the point.
char* put_fixed(char* at, Decimal decimal) noexcept {
  constexpr std::size_t kDigits = 24;  // with leading zeros
  const std::uint64_t first = decimal.digits / kHundredMillion / kHundredMillion;
  const std::uint64_t middle = eight_digits(decimal.digits / kHundredMillion % kHundredMillion);
  const std::uint64_t last = eight_digits(decimal.digits % kHundredMillion);
  const int zero_bits = last != 0 ? std::countr_zero(last) : 64 + std::countr_zero(middle);
  const auto trailing_zeros = static_cast<std::size_t>(zero_bits / 8);

  // Copies of a fixed size are faster than exact ones. The padding keeps them within the array.
  std::array<char, 2 * kDigits> text;
  char* next = text.data();
  for (const std::uint64_t word : std::array<std::uint64_t, 6>{first, middle, last}) {
    next = put_number<8>(next, word | kZeroCharacters);
  }
  const std::size_t point = kDigits - decimal.places;
  const std::size_t start = std::min(kDigits - (first != 0 ? 17 : 16), point - 1);
  std::memcpy(at, &text[start], kDigits);
  at += point - start;
  *at++ = '.';
  std::memcpy(at, &text[point], kDigits);
  return at + (decimal.places > trailing_zeros ? decimal.places - trailing_zeros : 1);
}

}  // namespace

char* put_real(char* at, double number) noexcept {
  char* const end = at + kRealRoom;
  const double size = std::fabs(number);
  if (size != 0 && (size < kMinFixed || size >= kMinScientific)) {
    return std::to_chars(at, end, number, std::chars_format::scientific).ptr;
  }
  if (const std::optional<Decimal> decimal = shortest_decimal(size)) {
    *at = '-';
    return put_fixed(at + (number < 0 ? 1 : 0), *decimal);
  }
  char* stop = std::to_chars(at, end, number, std::chars_format::fixed).ptr;
  if (std::find(at, stop, '.') == stop) {
    *stop++ = '.';
    *stop++ = '0';
  }
  return stop;
}

}  // namespace peercore::wire::json
