#pragma once

#include <string_view>

namespace peercore::queue {

/// Whether a readable payload has one of the tokens NaN, Infinity and -Infinity. v1.2 wrote them, but they are not
/// JSON, so such a text must not be sent as it is.
[[nodiscard]] bool has_non_finite(std::string_view payload) noexcept;

}  // namespace peercore::queue
