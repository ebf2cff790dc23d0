#pragma once

#include <sodium.h>

namespace peercore::crypto {

/// Runs libsodium's CPU detection once; without it the slowest code is used. Thread-safe.
inline void prepare_sodium() noexcept {
  static const int done = sodium_init();
  static_cast<void>(done);  // it fails only for its random generator, which is unused
}

}  // namespace peercore::crypto
