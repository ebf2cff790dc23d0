#pragma once

#include <string_view>

namespace peercore::wire::http {

/// One header field. The views do not own their bytes: in a response they point into the parser's input.
struct Header {
  std::string_view name;
  std::string_view value;
};

/// RFC 9110 §5.6.2: one or more of the characters that names of methods, fields and parameters consist of.
[[nodiscard]] bool is_token(std::string_view text) noexcept;

/// RFC 9110 §5.5: visible characters, spaces, tabs and bytes beyond ASCII. No line end, no NUL, no other control
/// character: a value that passes cannot end its line. May be empty; white space at its ends is the caller's business.
[[nodiscard]] bool is_field_value(std::string_view text) noexcept;

/// Equal but for the case of ASCII letters.
[[nodiscard]] bool equals_ignoring_case(std::string_view left, std::string_view right) noexcept;

/// Without the spaces and tabs (RFC 9110 §5.6.3, OWS) at both ends.
[[nodiscard]] std::string_view without_outer_space(std::string_view text) noexcept;

/// Takes the first element off a comma-separated list (RFC 9110 §5.6.1), trimmed; empty elements are skipped. Empty
/// when the list has no more. Commas in quoted strings are not looked for: no list that is read with it may hold any.
[[nodiscard]] std::string_view take_list_element(std::string_view& list) noexcept;

/// Whether a comma-separated list holds the element, in any case of letters.
[[nodiscard]] bool list_contains(std::string_view list, std::string_view element) noexcept;

}  // namespace peercore::wire::http
