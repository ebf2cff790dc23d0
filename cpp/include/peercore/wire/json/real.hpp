#pragma once

#include <array>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <optional>

// Conversions between doubles and decimals, for numbers of everyday size such as those of an embedding.
//
// Since 10^n = 5^n * 2^n, and 5^n fits into 64 bits for small n, 128-bit integers give exact results. That takes half
// the time of the standard library's general algorithms, which remain in charge of all other numbers.
namespace peercore::wire::json {

namespace detail {

using Wide = __uint128_t;

inline constexpr auto kPowersOfFive = [] {
  std::array<std::uint64_t, 28> powers{1};
  for (std::size_t i = 1; i < powers.size(); ++i) {
    powers[i] = 5 * powers[i - 1];
  }
  return powers;
}();

inline constexpr int kFractionBits = 52;
inline constexpr int kExponentBias = 1023;

}  // namespace detail

/// The number `digits` / 10^`places`.
struct Decimal {
  std::uint64_t digits = 0;
  std::size_t places = 0;
};

/// The double that is nearest to `decimal`. None for zero, and for more than 27 places.
[[nodiscard]] inline std::optional<double> nearest_double(Decimal decimal) noexcept {
  using namespace detail;
  if (decimal.digits == 0 || decimal.places >= kPowersOfFive.size()) {
    return std::nullopt;
  }
  const std::uint64_t divisor = kPowersOfFive[decimal.places];
  // Scaled so that the quotient has 62 or 63 bits, which is more than a double keeps.
  const int shift = 62 + std::countl_zero(decimal.digits) - std::countl_zero(divisor);
  if (shift < 0) {
    return std::nullopt;
  }
  const Wide dividend = Wide{decimal.digits} << shift;
  const auto quotient = static_cast<std::uint64_t>(dividend / divisor);
  // The lowest bit stands for the remainder, so that the conversion takes nothing inexact for a tie.
  const bool is_inexact = static_cast<std::uint64_t>(dividend) != quotient * divisor;
  const auto rounded = static_cast<double>(static_cast<std::int64_t>(quotient | (is_inexact ? 1U : 0U)));
  const auto exponent = static_cast<std::uint64_t>(kExponentBias - shift) - decimal.places;
  return rounded * std::bit_cast<double>(exponent << kFractionBits);
}

/// The decimal with the fewest significant digits that reads back as the positive `number`, and of those the nearest.
/// It has 16 or 17 digits, with trailing zeros. None below 2^-37, from 2^53 on, and for powers of two.
[[nodiscard]] inline std::optional<Decimal> shortest_decimal(double number) noexcept {
  using namespace detail;
  constexpr std::uint64_t kLeadingBit = std::uint64_t{1} << kFractionBits;
  constexpr int kMaxBinaryPlaces = 89;  // 2^89 < 10^27
  const auto bits = std::bit_cast<std::uint64_t>(number);
  const std::uint64_t fraction = bits & (kLeadingBit - 1);
  const int binary_places = kExponentBias + kFractionBits - static_cast<int>(bits >> kFractionBits);
  // Below a power of two, the doubles are closer together than above it.
  if (fraction == 0 || binary_places < 0 || binary_places > kMaxBinaryPlaces) {
    return std::nullopt;
  }

  // Times 10^places, neighbouring doubles are from 1 to under 10 apart. So the numbers that read back as this one
  // include the nearest integer, and at most one multiple of ten, which is shorter.
  const int places = (binary_places * 1233 + 4095) >> 12;  // times log10(2), rounded up
  const int shift = binary_places - places + 1;
  const std::uint64_t half_gap = kPowersOfFive[static_cast<std::size_t>(places)];  // all these are times 2^shift
  const Wide scaled = Wide{(kLeadingBit | fraction) << 1U} * half_gap;
  // Both limits are odd, so no integer lies exactly on one.
  const auto below = static_cast<std::uint64_t>((scaled - half_gap) >> shift);
  const auto highest = static_cast<std::uint64_t>((scaled + half_gap) >> shift);
  const std::uint64_t multiple_of_ten = highest / 10 * 10;

  const std::uint64_t is_odd = static_cast<std::uint64_t>(scaled >> shift) & 1U;  // a tie goes to the even integer
  const auto nearest = static_cast<std::uint64_t>((scaled + (Wide{1} << (shift - 1)) - 1 + is_odd) >> shift);
  return Decimal{multiple_of_ten > below ? multiple_of_ten : nearest, static_cast<std::size_t>(places)};
}

/// The room that `put_real` needs. It may overwrite all of it.
inline constexpr std::size_t kRealRoom = 64;

/// Writes a finite number as Python's repr() does, and returns the end.
[[nodiscard]] char* put_real(char* at, double number) noexcept;

}  // namespace peercore::wire::json
