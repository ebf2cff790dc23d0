#pragma once

#include <charconv>
#include <cstddef>
#include <cstdint>
#include <ctime>
#include <span>

namespace peercore::platform {

/// For tests and diagnostics. Components call the function for a difference instead.
[[nodiscard]] bool is_posix_build() noexcept;

// ---- Clocks

/// The clock of Python's `time.monotonic`, which stands still while the machine sleeps.
[[nodiscard]] clockid_t monotonic_clock() noexcept;
/// Cheaper clocks that lag by a scheduler tick at most. In the POSIX build they are the exact ones.
[[nodiscard]] clockid_t coarse_monotonic_clock() noexcept;
[[nodiscard]] clockid_t coarse_wall_clock() noexcept;

// ---- Memory

enum class MemoryAdvice {
  large_pages,  ///< use large pages for what is touched from now on
  populate,     ///< allocate the pages now, for writing
  collapse,     ///< move what is there into large pages
};

/// `start` is the beginning of a page. False if the advice failed, and true if the system does not know it. The POSIX
/// build knows none.
bool advise_memory(void* start, std::size_t size, MemoryAdvice advice) noexcept;

// ---- Files

/// Allocates disk space for a file's first bytes, without changing its length. False if there is not enough, and true
/// if the file system cannot do that. The POSIX build allocates nothing.
[[nodiscard]] bool preallocate(int fd, std::int64_t bytes) noexcept;

/// When an open file or directory was created, in nanoseconds since the Unix epoch. 0 if that is unknown.
[[nodiscard]] std::int64_t birth_time_ns(int fd) noexcept;

// ---- Numbers

/// Fills at most 256 bytes from the system's generator. False if the kernel or a sandbox lacks the call.
[[nodiscard]] bool fill_random(std::span<std::uint8_t> out) noexcept;

/// `std::from_chars`, which macOS has for a double only from version 26. The text is a well-formed JSON number.
[[nodiscard]] std::from_chars_result parse_double(const char* first, const char* last, double& value) noexcept;

}  // namespace peercore::platform
