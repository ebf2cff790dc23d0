#include "peercore/base/json_string.hpp"

#include <algorithm>
#include <cstddef>
#include <cstdint>

#include "peercore/base/hex.hpp"

namespace peercore {
namespace {

bool is_plain(char c) noexcept { return c >= ' ' && c <= '~' && c != '"' && c != '\\'; }

// Reads one character and moves past it.
std::uint32_t next_character(std::string_view& text) noexcept {
  const auto lead = static_cast<std::uint8_t>(text.front());
  const std::size_t more = lead < 0x80 ? 0 : lead < 0xe0 ? 1 : lead < 0xf0 ? 2 : 3;
  std::uint32_t character = more == 0 ? lead : lead & (0x3fU >> more);
  for (std::size_t i = 1; i <= more && i < text.size(); ++i) {
    character = character << 6U | (static_cast<std::uint8_t>(text[i]) & 0x3fU);
  }
  text.remove_prefix(std::min(more + 1, text.size()));
  return character;
}

char* put_unit(char* at, std::uint32_t unit) noexcept {
  at[0] = '\\';
  at[1] = 'u';
  return put_hex<4>(at + 2, unit);
}

}  // namespace

void append_json_string(std::string_view text, std::string& out) {
  out += '"';
  while (!text.empty()) {
    const auto plain = static_cast<std::size_t>(std::find_if_not(text.begin(), text.end(), is_plain) - text.begin());
    out += text.substr(0, plain);
    text.remove_prefix(plain);
    if (!text.empty()) {
      char escape[kMaxJsonEscapeBytes];
      out.append(escape, put_json_escape(escape, next_character(text)));
    }
  }
  out += '"';
}

char* put_json_escape(char* at, std::uint32_t character) noexcept {
  constexpr std::string_view kNamed = "\"\\\n\r\t\f\b";
  constexpr std::string_view kNames = "\"\\nrtfb";
  const std::size_t named = character < 0x80 ? kNamed.find(static_cast<char>(character)) : std::string_view::npos;
  if (named != std::string_view::npos) {
    at[0] = '\\';
    at[1] = kNames[named];
    return at + 2;
  }
  if (character < 0x10000) {
    return put_unit(at, character);
  }
  return put_unit(put_unit(at, 0xd800U + ((character - 0x10000U) >> 10U)), 0xdc00U + ((character - 0x10000U) & 0x3ffU));
}

}  // namespace peercore
