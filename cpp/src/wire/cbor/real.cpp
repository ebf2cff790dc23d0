#include "peercore/wire/cbor/real.hpp"

#include <bit>
#include <cmath>
#include <limits>

#include "peercore/wire/cbor/head.hpp"

namespace peercore::wire::cbor {
namespace {

constexpr int kMantissaBits = 52;
constexpr int kBias = 1023;
constexpr int kNotFinite = 0x7FF;
constexpr std::uint64_t kMantissa = (std::uint64_t{1} << kMantissaBits) - 1;

// A narrower format (IEEE 754, section 3.6).
struct Format {
  int mantissa_bits;
  int bias;

  [[nodiscard]] constexpr int width() const noexcept {
    return mantissa_bits + static_cast<int>(std::bit_width(unsigned(bias))) + 2;
  }
};
constexpr Format kHalfPrecision{10, 15};
constexpr Format kSinglePrecision{23, 127};

constexpr bool ends_in_zeros(std::uint64_t number, int bits) noexcept {
  return (number & ((std::uint64_t{1} << bits) - 1)) == 0;
}

// Whether the format holds a finite number exactly; `out` is it then, without its sign. `exponent` is the true one.
constexpr bool fits(Format format, int exponent, std::uint64_t mantissa, std::uint64_t& out) noexcept {
  const int dropped = kMantissaBits - format.mantissa_bits;
  if (exponent > format.bias) {
    return false;
  }
  if (exponent > -format.bias) {
    out = static_cast<std::uint64_t>(exponent + format.bias) << format.mantissa_bits | mantissa >> dropped;
    return ends_in_zeros(mantissa, dropped);
  }
  // Below the least exponent the leading one is written, and each step further down costs a bit.
  const int more = dropped + 1 - format.bias - exponent;
  const std::uint64_t whole = mantissa | std::uint64_t{1} << kMantissaBits;
  if (more > kMantissaBits) {
    return false;
  }
  out = whole >> more;
  return ends_in_zeros(whole, more);
}

char* put_half(char* at, std::uint64_t bits) noexcept {
  *at = first_byte(Major::simple, kTwoBytesFollow);
  return put_number<2>(at + 1, bits);
}

}  // namespace

char* put_real(char* at, double value) noexcept {
  constexpr std::uint64_t kHalfNan = 0x7E00;
  constexpr std::uint64_t kHalfInfinity = 0x7C00;
  const auto bits = std::bit_cast<std::uint64_t>(value);
  const std::uint64_t sign = bits >> 63U;
  const std::uint64_t mantissa = bits & kMantissa;
  const int exponent = static_cast<int>(bits >> kMantissaBits & kNotFinite);
  if (exponent == kNotFinite) {
    return put_half(at, mantissa != 0 ? kHalfNan : sign << 15U | kHalfInfinity);
  }
  if (exponent == 0 && mantissa == 0) {
    return put_half(at, sign << 15U);
  }
  std::uint64_t narrow = 0;
  // What is below the least exponent of a double is below that of all others.
  if (exponent != 0 && fits(kSinglePrecision, exponent - kBias, mantissa, narrow)) {
    const std::uint64_t single = narrow;
    if (fits(kHalfPrecision, exponent - kBias, mantissa, narrow)) {
      return put_half(at, sign << (kHalfPrecision.width() - 1) | narrow);
    }
    *at = first_byte(Major::simple, kFourBytesFollow);
    return put_number<4>(at + 1, sign << (kSinglePrecision.width() - 1) | single);
  }
  *at = first_byte(Major::simple, kEightBytesFollow);
  return put_number<8>(at + 1, bits);
}

double half_value(std::uint16_t bits) noexcept {
  constexpr int kExponentMask = 0x1F;
  const int exponent = bits >> kHalfPrecision.mantissa_bits & kExponentMask;
  const int mantissa = bits & ((1 << kHalfPrecision.mantissa_bits) - 1);
  double value = 0;
  if (exponent == kExponentMask) {
    value = mantissa != 0 ? std::numeric_limits<double>::quiet_NaN() : std::numeric_limits<double>::infinity();
  } else if (exponent == 0) {
    value = std::ldexp(mantissa, 1 - kHalfPrecision.bias - kHalfPrecision.mantissa_bits);
  } else {
    value = std::ldexp(mantissa | 1 << kHalfPrecision.mantissa_bits,
                       exponent - kHalfPrecision.bias - kHalfPrecision.mantissa_bits);
  }
  return bits >> 15U != 0 ? -value : value;
}

}  // namespace peercore::wire::cbor
