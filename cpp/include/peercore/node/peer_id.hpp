#pragma once

#include <cstddef>
#include <string>
#include <string_view>

#include "peercore/base/result.hpp"

namespace peercore::node {

inline constexpr std::size_t kPeerIdDigits = 64;

/// Errc::invalid_argument with the text and the reason. Only lower case is valid, since programs compare ids as text.
[[nodiscard]] inline Result<void> check_peer_id(std::string_view text) {
  const std::size_t wrong = text.find_first_not_of("0123456789abcdef");
  if (wrong == std::string_view::npos && text.size() == kPeerIdDigits) {
    return {};
  }
  std::string cause = "it has " + std::to_string(text.size()) + " digits";
  if (text.find_first_of(" \t\r\n") != std::string_view::npos) {
    cause = "it contains a blank or a line break";
  } else if (wrong != std::string_view::npos) {
    const bool upper = text[wrong] >= 'A' && text[wrong] <= 'F';
    cause = "character " + std::to_string(wrong + 1) + (upper ? " is in upper case" : " is not a hexadecimal digit");
  }
  return Error{Errc::invalid_argument, "\"" + std::string(text) + "\" is not a peer id: " + cause +
                                           "; expected 64 hexadecimal digits, in lower case"};
}

}  // namespace peercore::node
