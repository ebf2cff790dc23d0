#pragma once

#include <bit>
#include <cstddef>
#include <cstdint>
#include <cstring>

namespace peercore::bindings {

/// Sixteen characters that are compared at once, in any processor's vectors.
using Bytes16 [[gnu::vector_size(16)]] = signed char;
/// The same bits. In an array they would pass through memory, and wait there.
using TwoWords [[gnu::vector_size(16)]] = std::uint64_t;

/// Which of them json.dumps escapes: control characters, DEL, quotes, backslashes, and all beyond ASCII, which are
/// negative.
[[nodiscard]] inline Bytes16 needs_escape(Bytes16 text) noexcept {
  return (text < ' ') | (text == '"') | (text == '\\') | (text == '\x7f');
}

[[nodiscard]] inline bool any(Bytes16 found) noexcept {
  const auto words = std::bit_cast<TwoWords>(found);
  return (words[0] | words[1]) != 0;
}

/// Copies short text, for which a function call would cost more than the copy. False if a character needs an escape;
/// the output is then undefined.
[[nodiscard]] [[gnu::always_inline]] inline bool copy_plain(const char* text, std::size_t size, char* out) noexcept {
  constexpr std::uint64_t kSpaces = 0x2020202020202020U;  // padding that needs no escape
  const auto copy = [&]<class Word>(std::size_t at, Word& word) {
    std::memcpy(&word, text + at, sizeof word);
    std::memcpy(out + at, &word, sizeof word);
  };
  // A last word may share characters with the one before.
  if (size >= sizeof(Bytes16)) {
    Bytes16 word{};
    Bytes16 found{};
    for (std::size_t at = 0; at + sizeof word < size; at += sizeof word) {
      copy(at, word);
      found |= needs_escape(word);
    }
    copy(size - sizeof word, word);
    return !any(found | needs_escape(word));
  }
  std::uint64_t first = kSpaces;
  std::uint64_t last = kSpaces;
  if (size >= sizeof first) {
    copy(0, first);
    copy(size - sizeof last, last);
  } else if (size >= sizeof(std::uint32_t)) {
    std::uint32_t start = 0;
    std::uint32_t end = 0;
    copy(0, start);
    copy(size - sizeof end, end);
    first = std::uint64_t{start} << 32U | end;
  } else {
    for (std::size_t i = 0; i < size; ++i) {
      first = first << 8U | static_cast<unsigned char>(text[i]);
      out[i] = text[i];
    }
  }
  return !any(needs_escape(std::bit_cast<Bytes16>(TwoWords{first, last})));
}

}  // namespace peercore::bindings
