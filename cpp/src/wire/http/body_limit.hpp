#pragma once

#include <cstdint>
#include <string>

namespace peercore::wire::http {

/// The error text for a body that exceeds `limit`, as it was sent or after decoding. It names the pool's options.
inline std::string body_too_large(std::uint64_t limit) {
  return "the response's body has more than " + std::to_string(limit) +
         " bytes: raise the pool's max_answer_bytes, or stream the body with read_response=False";
}

}  // namespace peercore::wire::http
