#include "peercore/base/assert.hpp"

#include <cstdio>
#include <cstdlib>

namespace peercore {

bool assertions_enabled = true;

void assertion_failed(const char* condition, const char* file, int line) noexcept {
  (void)std::fprintf(stderr, "peercore: %s:%d: assertion failed: %s\n", file, line, condition);
  std::abort();
}

}  // namespace peercore
