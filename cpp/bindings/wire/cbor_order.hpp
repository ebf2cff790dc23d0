#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <string>
#include <string_view>
#include <vector>

#include "base/python_api.hpp"
#include "peercore/wire/cbor/head.hpp"

// The order that deterministic encoding gives to keys: that of their encoded bytes (RFC 8949, section 4.2.1).
namespace peercore::bindings {

/// Up to this many keys are sorted by insertion, on the stack.
inline constexpr std::size_t kFewKeys = 16;

/// A key and its value, and what decides their place: for texts the length, then the first seven bytes.
struct CborEntry {
  std::uint64_t order;
  PyObject* key;
  PyObject* value;
};

/// Encoded texts have the order of their lengths first, because these come first, in as few bytes as they need. Short
/// texts are padded with zeros.
inline std::uint64_t order_of(std::string_view text) noexcept {
  constexpr std::size_t kKept = 7;
  constexpr std::uint64_t kMaxBytes = 0xFF;
  const std::size_t size = text.size();
  std::uint64_t first = 0;
  if (size >= kKept) {
    std::memcpy(&first, text.data(), sizeof first);  // the eighth may be the zero behind the text
    first = big_endian(first) >> 8U;
  } else {
    // A str has its own fields before its characters: those are read along, and thrown away.
    std::memcpy(&first, text.data() + size - sizeof first, sizeof first);
    first = size == 0 ? 0 : big_endian(first) << 8U * (sizeof first - size) >> 8U;
  }
  return std::min<std::uint64_t>(size, kMaxBytes) << 56U | first;
}

/// Bytes that `put_short_key` may touch.
inline constexpr std::size_t kShortKeyRoom = 32;
/// Writes a text of less than 24 bytes with its head, from its order and in whole words: a key costs three stores at
/// most. Returns where it ends.
inline char* put_short_key(char* at, std::uint64_t order, std::string_view text) noexcept {
  constexpr std::size_t kWord = sizeof order;
  put_number<kWord>(at, order | std::uint64_t{0x60} << 56U);
  if (text.size() >= kWord) {
    if (text.size() > 2 * kWord - 1) {
      std::memcpy(at + kWord, text.data() + kWord - 1, kWord);
    }
    std::memcpy(at + 1 + text.size() - kWord, text.data() + text.size() - kWord, kWord);
  }
  return at + 1 + text.size();
}

inline bool goes_before(const CborEntry& left, const CborEntry& right) noexcept {
  if (left.order != right.order) [[likely]] {
    return left.order < right.order;
  }
  const std::string_view a = ascii_of(left.key);
  const std::string_view b = ascii_of(right.key);
  return a.size() != b.size() ? a.size() < b.size() : a < b;
}

/// Keys that are ASCII texts. Puts pointers in order: an entry was just written field by field, and the processor waits
/// when it is read again in wider pieces, as a copy does.
inline void sort_entries(const CborEntry** first, const CborEntry** last) {
  const auto before = [](const CborEntry* left, const CborEntry* right) { return goes_before(*left, *right); };
  if (last - first > static_cast<std::ptrdiff_t>(kFewKeys)) {
    std::sort(first, last, before);
    return;
  }
  for (const CborEntry** next = first; next != last; ++next) {
    const CborEntry* const entry = *next;
    const CborEntry** place = next;
    for (; place != first && before(entry, place[-1]); --place) {
      *place = place[-1];
    }
    *place = entry;
  }
}

/// An encoding that was written, and taken out again to be put in its place.
struct CborPiece {
  std::string bytes;
  PyObject* key;
  PyObject* value;
};

/// False when two are equal.
inline bool sort_pieces(std::vector<CborPiece>& pieces) {
  std::sort(pieces.begin(), pieces.end(), [](const CborPiece& a, const CborPiece& b) { return a.bytes < b.bytes; });
  return std::adjacent_find(pieces.begin(), pieces.end(),
                            [](const CborPiece& a, const CborPiece& b) { return a.bytes == b.bytes; }) == pieces.end();
}

}  // namespace peercore::bindings
