#pragma once

#include <cstddef>
#include <cstdint>

namespace peercore {

/// Starts loading the cache lines of some bytes. Any address will do, null as well: nothing is read.
///
/// The empty asm statement has a side effect and must be in the same function as the builtins: GCC removes calls to a
/// function that only prefetches.
[[gnu::always_inline]] inline void prefetch(const void* at, std::size_t bytes = 1) noexcept {
  constexpr std::size_t kCacheLine = 64;
  // As a number: there may be nothing there that a pointer could be moved in.
  const auto first = reinterpret_cast<std::uintptr_t>(at);
  for (std::size_t line = 0; line + 1 < bytes; line += kCacheLine) {
    __builtin_prefetch(reinterpret_cast<const void*>(first + line));  // NOLINT(performance-no-int-to-ptr)
  }
  __builtin_prefetch(reinterpret_cast<const void*>(first + bytes - 1));  // NOLINT(performance-no-int-to-ptr)
  asm volatile("");
}

}  // namespace peercore
