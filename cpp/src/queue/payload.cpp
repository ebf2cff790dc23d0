#include "peercore/queue/payload.hpp"

#include "peercore/wire/json/value.hpp"

namespace peercore::queue {

bool has_non_finite(std::string_view payload) noexcept {
  if (!payload.contains("NaN") && !payload.contains("Infinity")) {  // many times faster than skipping the strings
    return false;
  }
  const char* const end = payload.data() + payload.size();
  for (const char* at = payload.data(); at != nullptr && at != end;) {
    if (*at == 'N' || *at == 'I') {  // no other token has these letters
      return true;
    }
    at = *at == '"' ? wire::json::value_end(at, end, 0) : at + 1;
  }
  return false;
}

}  // namespace peercore::queue
