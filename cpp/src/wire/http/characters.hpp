#pragma once

// ASCII as HTTP's grammar uses it. The functions of <cctype> would depend on the locale.
#include <string_view>

namespace peercore::wire::http {

inline constexpr std::string_view kLineEnd = "\r\n";
inline constexpr int kHexadecimal = 16;

constexpr char lower(char c) noexcept { return c >= 'A' && c <= 'Z' ? static_cast<char>(c | 0x20) : c; }
constexpr bool is_digit(char c) noexcept { return c >= '0' && c <= '9'; }

}  // namespace peercore::wire::http
