#pragma once

#include <openssl/err.h>

namespace peercore::crypto {

/// Restores the thread's OpenSSL error queue, which Python's ssl module shares and would misattribute our errors from.
class ErrorQueueGuard {
 public:
  ErrorQueueGuard() noexcept { ERR_set_mark(); }
  ErrorQueueGuard(const ErrorQueueGuard&) = delete;
  ErrorQueueGuard& operator=(const ErrorQueueGuard&) = delete;
  ~ErrorQueueGuard() { ERR_pop_to_mark(); }
};

}  // namespace peercore::crypto
