#include "peercore/wire/json/escape.hpp"

#include <algorithm>

#include "peercore/base/json_string.hpp"
#include "peercore/wire/json/scan.hpp"

namespace peercore::wire::json {
namespace {

char* put_character(char* at, std::uint32_t c, Encoding encoding) noexcept {
  const auto put = [&](std::uint32_t byte) { *at++ = static_cast<char>(byte); };
  const auto put_continuation = [&](unsigned shift) { put(0x80U | (c >> shift & 0x3FU)); };
  if (c < 0x80 && is_plain(static_cast<char>(c)) && (c != 0x7F || encoding == Encoding::utf8)) {
    put(c);
  } else if (c < 0x80 || encoding == Encoding::ascii || (c >= 0xD800 && c < 0xE000)) {
    return put_json_escape(at, c);
  } else if (c < 0x800) {
    put(0xC0U | c >> 6U);
    put_continuation(0);
  } else if (c < 0x10000) {
    put(0xE0U | c >> 12U);
    put_continuation(6);
    put_continuation(0);
  } else {
    put(0xF0U | c >> 18U);
    put_continuation(12);
    put_continuation(6);
    put_continuation(0);
  }
  return at;
}

}  // namespace

template <class Char>
char* escape_text(std::span<const Char> text, Encoding encoding, char* out) noexcept {
  for (std::size_t i = 0; i < text.size(); ++i) {
    if constexpr (sizeof(Char) == 1) {
      const char* const bytes = reinterpret_cast<const char*>(text.data());
      const char* const stop = printable_end(bytes + i, bytes + text.size());
      out = std::copy(bytes + i, stop, out);
      i = static_cast<std::size_t>(stop - bytes);
      if (i == text.size()) {
        break;
      }
    }
    out = put_character(out, text[i], encoding);
  }
  return out;
}

template char* escape_text(std::span<const std::uint8_t>, Encoding, char*) noexcept;
template char* escape_text(std::span<const std::uint16_t>, Encoding, char*) noexcept;
template char* escape_text(std::span<const std::uint32_t>, Encoding, char*) noexcept;

}  // namespace peercore::wire::json
