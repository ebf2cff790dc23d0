#pragma once

#include <cstddef>
#include <string_view>

namespace peercore::wire::json {

/// Deeper text is not accepted as JSON. Python's parser takes one of the interpreter's 1000 recursion levels for each
/// level; half of them are left to its caller.
inline constexpr std::size_t kMaxJsonDepth = 500;

/// The end of the value that begins at `at`; null if it is malformed or has more than `max_depth` levels. Accepts what
/// Python's `json.loads` does: RFC 8259, NaN, Infinity and -Infinity. Allocates nothing.
[[nodiscard]] const char* value_end(const char* at, const char* end, std::size_t max_depth) noexcept;

/// Whether `text` is one such value of at most kMaxJsonDepth levels, with or without white space around it.
[[nodiscard]] bool is_json(std::string_view text) noexcept;

/// Whether two JSON texts are equal but for white space between their tokens, and for which characters they escape.
[[nodiscard]] bool equal_json_text(std::string_view left, std::string_view right);

}  // namespace peercore::wire::json
