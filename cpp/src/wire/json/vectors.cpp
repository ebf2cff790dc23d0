// All loops work alike. They compute, for every position of a block, the result of a character that would start there.
// Bit masks say where characters really start, and a shuffle from a table removes the other results. So no branch
// depends on the mix of spaces and letters, which a processor cannot predict.

#include "peercore/wire/json/vectors.hpp"

#include <array>
#include <atomic>
#include <bit>
#include <cstring>

#ifdef __x86_64__
#include <immintrin.h>
#endif

namespace peercore::wire::json::vectors {

#ifdef __x86_64__

// Only these functions may use the newer instructions, so that the library loads on any x86-64 processor.
#define PEERCORE_AVX2 gnu::target("avx2,bmi,bmi2,popcnt")

namespace {

bool is_supported() noexcept {
  __builtin_cpu_init();
  return __builtin_cpu_supports("avx2") && __builtin_cpu_supports("bmi") && __builtin_cpu_supports("bmi2");
}

std::atomic<bool> is_enabled = is_supported();

using Bytes [[gnu::vector_size(32)]] = std::uint8_t;
using Units [[gnu::vector_size(32)]] = std::uint16_t;
// One bit for each byte of a block, the first the lowest. Bits beyond those stand for the start of the next block.
using Mask = std::uint64_t;

constexpr std::ptrdiff_t kBlock = sizeof(Bytes);
constexpr Mask kWholeBlock = 0xFFFF'FFFFU;

// For each value of eight mask bits, the positions of the bytes to keep of sixteen.
using Shuffles = std::array<std::array<std::uint8_t, 16>, 256>;

template <class Keeps>
consteval Shuffles shuffles(Keeps keeps) {
  Shuffles all{};
  for (unsigned bits = 0; bits < all.size(); ++bits) {
    std::size_t kept = 0;
    for (std::uint8_t byte = 0; byte < 16; ++byte) {
      if (keeps(bits, byte)) {
        all[bits][kept++] = byte;
      }
    }
  }
  return all;
}

// Eight units of two bytes, with one bit each.
constexpr Shuffles kKeepUnits = shuffles([](unsigned bits, unsigned byte) { return (bits >> (byte / 2) & 1U) != 0; });
// Four characters in four bytes each. A character's two bits say whether it has a second byte, and a third.
constexpr Shuffles kKeepUtf8 = shuffles([](unsigned bits, unsigned byte) {
  const int length = 1 + std::popcount(bits >> (byte / 4 * 2) & 3U);
  return static_cast<int>(byte % 4) < length;
});

template <class Vector>
[[PEERCORE_AVX2]] Vector load(const void* from) noexcept {
  Vector vector;
  std::memcpy(&vector, from, sizeof vector);
  return vector;
}

template <class Vector>
[[PEERCORE_AVX2]] void store(void* to, Vector vector) noexcept {
  std::memcpy(to, &vector, sizeof vector);
}

// The intrinsics take every vector as this type.
template <class Vector>
[[PEERCORE_AVX2]] __m256i raw(Vector vector) noexcept {
  return reinterpret_cast<__m256i>(vector);
}

template <class Comparison>
[[PEERCORE_AVX2]] Mask mask_of(Comparison found) noexcept {
  return static_cast<std::uint32_t>(_mm256_movemask_epi8(raw(found)));
}

// The positions before the first of `stops`; the whole block if there is none.
[[PEERCORE_AVX2]] Mask before_first(Mask stops) noexcept { return (stops - 1) & ~stops & kWholeBlock; }

// Two vectors, interleaved, as four parts in their order. The instructions work on each half of a vector separately.
struct Quarters {
  __m128i parts[4];

  [[PEERCORE_AVX2]] Quarters(__m256i low, __m256i high) noexcept
      : parts{_mm256_castsi256_si128(low), _mm256_castsi256_si128(high), _mm256_extracti128_si256(low, 1),
              _mm256_extracti128_si256(high, 1)} {}
};

// Writes the code points at the positions `starts`, given their low and high bytes. Returns the end.
[[PEERCORE_AVX2]] std::uint32_t* put_code_points(Bytes low, Bytes high, Mask starts, std::uint32_t* out) noexcept {
  const Quarters units(_mm256_unpacklo_epi8(raw(low), raw(high)), _mm256_unpackhi_epi8(raw(low), raw(high)));
#pragma GCC unroll 4
  for (const __m128i part : units.parts) {
    const auto bits = static_cast<std::uint8_t>(starts);
    store(out, _mm256_cvtepu16_epi32(_mm_shuffle_epi8(part, load<__m128i>(&kKeepUnits[bits]))));
    out += std::popcount(bits);
    starts >>= 8U;
  }
  return out;
}

// Writes a block of ASCII as code points.
[[PEERCORE_AVX2]] void put_ascii(const char* at, std::uint32_t* out) noexcept {
#pragma GCC unroll 4
  for (std::ptrdiff_t i = 0; i < kBlock; i += 8) {
    store(out + i, _mm256_cvtepu8_epi32(_mm_loadu_si64(at + i)));
  }
}

// What a block would mean if a character started at each of its positions.
struct Block {
  Bytes low;   // of each code point
  Bytes high;  // likewise
  Mask inner;  // the bytes of the characters after their first
  Mask stops;  // where a character is malformed or of another kind
};

// `carried` has the inner bytes of the previous block's last character.
[[PEERCORE_AVX2]] Block read_utf8(const char* at, Mask carried) noexcept {
  const auto first = load<Bytes>(at);
  const auto second = load<Bytes>(at + 1);
  const auto third = load<Bytes>(at + 2);
  const auto is_multibyte = first >= 0xC0;
  const auto has_three = first >= 0xE0;

  // A code point ends with the six bits of its last byte, after those of the byte before.
  const Bytes last = has_three ? third : second;
  const Bytes before_last = has_three ? second : first;
  const Bytes low = before_last << 6U | (last & 0x3FU);
  const Bytes high = (has_three ? first << 4U : Bytes{}) | (before_last >> 2U & 0x0FU);

  const auto is_cut_off = ((second & 0xC0U) != 0x80) | ((last & 0xC0U) != 0x80);
  const auto is_overlong = (first < 0xC2) | (has_three & (high < 0x08));
  const auto is_surrogate = (high & 0xF8U) == 0xD8;
  const Mask inner = carried | mask_of(is_multibyte) << 1U | mask_of(has_three) << 2U;
  const Mask stray = mask_of((first & 0xC0U) == 0x80) & ~inner;
  const auto is_other = (first >= 0xF0) | (first == '\\') | (is_multibyte & (is_cut_off | is_overlong | is_surrogate));
  return {is_multibyte ? low : first, is_multibyte ? high : Bytes{}, inner, stray | mask_of(is_other)};
}

// The value of each hex digit, and at least 16 for other bytes.
[[PEERCORE_AVX2]] Bytes hex_values(const char* at) noexcept {
  const auto bytes = load<Bytes>(at);
  const Bytes digit = bytes - '0';
  const Bytes letter = (bytes | 0x20U) - 'a';
  return digit < 10 ? digit : reinterpret_cast<Bytes>(_mm256_adds_epu8(raw(letter), _mm256_set1_epi8(10)));
}

[[PEERCORE_AVX2]] Block read_escapes(const char* at, Mask carried) noexcept {
  const auto first = load<Bytes>(at);
  const auto is_escape = first == '\\';
  const Bytes digits[] = {hex_values(at + 2), hex_values(at + 3), hex_values(at + 4), hex_values(at + 5)};
  const Bytes high = digits[0] << 4U | digits[1];
  const Bytes low = digits[2] << 4U | digits[3];

  const auto is_unicode = (load<Bytes>(at + 1) == 'u') & ((digits[0] | digits[1] | digits[2] | digits[3]) < 16);
  const auto is_surrogate = (high & 0xF8U) == 0xD8;
  const Mask escapes = mask_of(is_escape);
  const Mask inner = carried | escapes << 1U | escapes << 2U | escapes << 3U | escapes << 4U | escapes << 5U;
  const auto is_other = (first >= 0x80) | (is_escape & (~is_unicode | is_surrogate));
  return {is_escape ? low : first, is_escape ? high : Bytes{}, inner, mask_of(is_other)};
}

template <Block (*Read)(const char*, Mask) noexcept>
[[PEERCORE_AVX2, gnu::flatten]] Decoding decode(Decoding from, const char* end, const std::uint32_t* limit) noexcept {
  constexpr std::ptrdiff_t kLookAhead = 5;  // the rest of an escape that starts at a block's last byte
  auto [at, out] = from;
  Mask carried = 0;
  for (; end - at >= kBlock + kLookAhead && out < limit; at += kBlock) {
    const auto bytes = load<Bytes>(at);
    const Mask ends = mask_of((bytes < ' ') | (bytes == '"'));
    if ((carried | ends | mask_of((bytes >= 0x80) | (bytes == '\\'))) == 0) {
      put_ascii(at, out);
      out += kBlock;
      continue;
    }
    const Block block = Read(at, carried);
    const Mask stops = ends | block.stops;
    out = put_code_points(block.low, block.high, before_first(stops) & ~block.inner, out);
    if (stops != 0) {
      return {at + std::countr_zero(stops), out};
    }
    carried = block.inner >> kBlock;
  }
  return {at + std::popcount(carried), out};
}

constexpr std::ptrdiff_t kUnits = sizeof(Units) / sizeof(std::uint16_t);

// Sixteen characters. One beyond U+FFFF becomes U+FFFF.
template <class Char>
[[PEERCORE_AVX2]] Units load_units(const Char* at) noexcept {
  if constexpr (sizeof(Char) == 1) {
    return reinterpret_cast<Units>(_mm256_cvtepu8_epi16(load<__m128i>(at)));
  } else if constexpr (sizeof(Char) == 2) {
    return load<Units>(at);
  } else {
    const __m256i by_halves = _mm256_packus_epi32(load<__m256i>(at), load<__m256i>(at + kUnits / 2));
    return reinterpret_cast<Units>(_mm256_permute4x64_epi64(by_halves, 0b11'01'10'00));
  }
}

// Writes sixteen characters in UTF-8. Returns the end of those that `wanted` has, with two bits for each.
[[PEERCORE_AVX2]] char* put_utf8(Units text, Mask wanted, char* out) noexcept {
  const auto has_two = text >= 0x80;
  const auto has_three = text >= 0x800;
  const Units last = 0x80U | (text & 0x3FU);
  const Units of_two = 0xC0U | text >> 6U | last << 8U;
  const Units of_three = 0x80E0U | text >> 12U | (text << 2U & 0x3F00U);
  const Units start = has_three ? of_three : has_two ? of_two : text;
  const Quarters encoded(_mm256_unpacklo_epi16(raw(start), raw(last)), _mm256_unpackhi_epi16(raw(start), raw(last)));

  Mask more_bytes = mask_of((has_two & 0xFF) | has_three);
  char* const stop = out + std::popcount(wanted) / 2 + std::popcount(more_bytes & wanted);
#pragma GCC unroll 4
  for (const __m128i part : encoded.parts) {
    const auto bits = static_cast<std::uint8_t>(more_bytes);
    store(out, _mm_shuffle_epi8(part, load<__m128i>(&kKeepUtf8[bits])));
    out += 4 + std::popcount(bits);
    more_bytes >>= 8U;
  }
  return stop;
}

// Copies whole blocks of printable ASCII, such as base64.
[[PEERCORE_AVX2]] void copy_printable(const std::uint8_t*& at, const std::uint8_t* end, char*& out) noexcept {
  for (; end - at >= kBlock; at += kBlock, out += kBlock) {
    const auto bytes = load<Bytes>(at);
    if (mask_of((bytes < ' ') | (bytes > '~') | (bytes == '"') | (bytes == '\\')) != 0) {
      return;
    }
    store(out, bytes);
  }
}

template <class Char>
[[PEERCORE_AVX2, gnu::flatten]] Progress<Char, char> encode_blocks(Progress<Char, char> from, const Char* end,
                                                                   Encoding encoding) noexcept {
  const std::uint16_t highest = encoding == Encoding::ascii ? '~' : 0xFFFE;
  auto [at, out] = from;
  if constexpr (sizeof(Char) == 1) {
    copy_printable(at, end, out);
  }
  for (; end - at >= kUnits; at += kUnits) {
    const Units text = load_units(at);
    const auto is_surrogate = (text & 0xF800U) == 0xD800;
    const Mask stops = mask_of((text < ' ') | (text == '"') | (text == '\\') | (text > highest) | is_surrogate);
    const Mask wanted = before_first(stops);
    if ((mask_of(text >= 0x80) & wanted) != 0) {
      out = put_utf8(text, wanted, out);
    } else {
      store(out, _mm_packus_epi16(_mm256_castsi256_si128(raw(text)), _mm256_extracti128_si256(raw(text), 1)));
      out += std::popcount(wanted) / 2;
    }
    if (stops != 0) {
      return {at + std::countr_zero(stops) / 2, out};
    }
  }
  return {at, out};
}

}  // namespace

bool enabled() noexcept { return is_enabled.load(std::memory_order_relaxed); }
void enable(bool wanted) noexcept { is_enabled.store(wanted && is_supported(), std::memory_order_relaxed); }

Decoding decode_utf8(Decoding from, const char* end, const std::uint32_t* limit) noexcept {
  return decode<read_utf8>(from, end, limit);
}

Decoding decode_escapes(Decoding from, const char* end, const std::uint32_t* limit) noexcept {
  return decode<read_escapes>(from, end, limit);
}

template <class Char>
Progress<Char, char> encode(Progress<Char, char> from, const Char* end, Encoding encoding) noexcept {
  return encode_blocks(from, end, encoding);
}

#else  // Other processors take the portable path.

bool enabled() noexcept { return false; }
void enable(bool /*wanted*/) noexcept {}

Decoding decode_utf8(Decoding from, const char* /*end*/, const std::uint32_t* /*limit*/) noexcept { return from; }
Decoding decode_escapes(Decoding from, const char* /*end*/, const std::uint32_t* /*limit*/) noexcept { return from; }

template <class Char>
Progress<Char, char> encode(Progress<Char, char> from, const Char* /*end*/, Encoding /*encoding*/) noexcept {
  return from;
}

#endif

template Progress<std::uint8_t, char> encode(Progress<std::uint8_t, char>, const std::uint8_t*, Encoding) noexcept;
template Progress<std::uint16_t, char> encode(Progress<std::uint16_t, char>, const std::uint16_t*, Encoding) noexcept;
template Progress<std::uint32_t, char> encode(Progress<std::uint32_t, char>, const std::uint32_t*, Encoding) noexcept;

}  // namespace peercore::wire::json::vectors
