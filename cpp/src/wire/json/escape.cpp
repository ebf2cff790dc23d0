#include "peercore/wire/json/escape.hpp"

#include <algorithm>
#include <array>
#include <cstring>

#include "peercore/base/hex.hpp"
#include "peercore/base/json_string.hpp"
#include "peercore/wire/json/scan.hpp"
#include "peercore/wire/json/vectors.hpp"

namespace peercore::wire::json {
namespace {

// What is written for a character. It is copied whole, which is faster than copying `size` bytes.
struct Form {
  std::array<char, 7> bytes{};
  std::uint8_t size = 0;
};
using AsciiForms = std::array<Form, 0x80>;

AsciiForms ascii_forms(Encoding encoding) noexcept {
  AsciiForms forms;
  for (std::uint32_t c = 0; c < forms.size(); ++c) {
    const auto byte = static_cast<char>(c);
    Form& form = forms[c];
    if (encoding == Encoding::ascii ? is_printable(byte) : is_plain(byte)) {
      form = {{byte}, 1};
    } else {
      form.size = static_cast<std::uint8_t>(put_json_escape(form.bytes.data(), c) - form.bytes.data());
    }
  }
  return forms;
}

template <Encoding OutputEncoding>
const AsciiForms kAsciiForms = ascii_forms(OutputEncoding);

char* put_utf8(char* at, std::uint32_t c) noexcept {
  const auto put = [&](std::uint32_t byte) { *at++ = static_cast<char>(byte); };
  const auto put_continuation = [&](unsigned shift) { put(0x80U | (c >> shift & 0x3FU)); };
  if (c < 0x800) {
    put(0xC0U | c >> 6U);
  } else if (c < 0x10000) {
    put(0xE0U | c >> 12U);
    put_continuation(6);
  } else {
    put(0xF0U | c >> 18U);
    put_continuation(12);
    put_continuation(6);
  }
  put_continuation(0);
  return at;
}

template <Encoding OutputEncoding>
[[gnu::always_inline]] inline char* put_character(char* at, std::uint32_t c) noexcept {
  if (c < 0x80) {
    const Form& form = kAsciiForms<OutputEncoding>[c];
    std::memcpy(at, &form, sizeof form);
    return at + form.size;
  }
  const bool is_surrogate = c >= 0xD800 && c < 0xE000;
  if (OutputEncoding == Encoding::utf8 && !is_surrogate) {
    return put_utf8(at, c);
  }
  if (c > 0xFFFF) {
    return put_json_escape(at, c);
  }
  at[0] = '\\';
  at[1] = 'u';
  return put_hex<4>(at + 2, c);
}

// Writes the characters up to the next one that needs more attention, and may stop earlier.
template <class Char>
void put_run(const Char*& at, const Char* end, Encoding encoding, char*& out) noexcept {
  if (vectors::enabled()) {
    const auto progress = vectors::encode<Char>({at, out}, end, encoding);
    at = progress.at;
    out = progress.out;
  } else if constexpr (sizeof(Char) == 1) {
    const auto* const bytes = reinterpret_cast<const char*>(at);
    const std::ptrdiff_t length = printable_end(bytes, bytes + (end - at)) - bytes;
    out = std::copy_n(bytes, length, out);
    at += length;
  }
}

template <Encoding OutputEncoding, class Char>
char* put_text(const Char* at, const Char* end, char* out) noexcept {
  // Line breaks come in pairs, and the escaped letters of other scripts in long runs. So each stop is followed by a
  // few characters one at a time, and by as many again while the last of them is still such a letter.
  constexpr std::ptrdiff_t kAfterStop = 4;
  while (at != end) {
    put_run(at, end, OutputEncoding, out);
    do {
      for (const Char* const stop = at + std::min(kAfterStop, end - at); at != stop; ++at) {
        out = put_character<OutputEncoding>(out, *at);
      }
    } while (OutputEncoding == Encoding::ascii && at != end && (at[-1] | at[0]) >= 0x80);
  }
  return out;
}

}  // namespace

template <class Char>
char* escape_text(std::span<const Char> text, Encoding encoding, char* out) noexcept {
  const Char* const end = text.data() + text.size();
  return encoding == Encoding::ascii ? put_text<Encoding::ascii>(text.data(), end, out)
                                     : put_text<Encoding::utf8>(text.data(), end, out);
}

template char* escape_text(std::span<const std::uint8_t>, Encoding, char*) noexcept;
template char* escape_text(std::span<const std::uint16_t>, Encoding, char*) noexcept;
template char* escape_text(std::span<const std::uint32_t>, Encoding, char*) noexcept;

}  // namespace peercore::wire::json
