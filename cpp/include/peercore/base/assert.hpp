#pragma once

namespace peercore {

/// Whether PEERCORE_ASSERT evaluates its condition. The C++ tests and the fuzzers leave it on. The extension turns it
/// off unless PEERCORE_ASSERTIONS=1 is in the environment, as it is in the Python tests. It is a variable so that those
/// tests check the very build that is shipped and measured. Set it before any thread starts.
[[gnu::visibility("hidden")]] extern bool assertions_enabled;

/// Prints the condition and its location to standard error, and aborts the process.
[[noreturn, gnu::cold]] void assertion_failed(const char* condition, const char* file, int line) noexcept;

}  // namespace peercore

/// States an invariant, which only a fault of peercore can break. What a peer sends, a file holds or a Python caller
/// passes needs an error instead. The condition must have no side effects.
#define PEERCORE_ASSERT(...)                                                \
  (__builtin_expect(!::peercore::assertions_enabled, true) || (__VA_ARGS__) \
       ? void()                                                             \
       : ::peercore::assertion_failed(#__VA_ARGS__, __FILE__, __LINE__))
