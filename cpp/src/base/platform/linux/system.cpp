#include "peercore/base/platform/system.hpp"

#include <fcntl.h>
#include <sys/mman.h>
#include <sys/random.h>
#include <sys/stat.h>

#include <cerrno>

namespace peercore::platform {

bool is_posix_build() noexcept { return false; }

clockid_t monotonic_clock() noexcept { return CLOCK_MONOTONIC; }
clockid_t coarse_monotonic_clock() noexcept { return CLOCK_MONOTONIC_COARSE; }
clockid_t coarse_wall_clock() noexcept { return CLOCK_REALTIME_COARSE; }

bool advise_memory(void* start, std::size_t size, MemoryAdvice advice) noexcept {
  // Older headers lack these two.
  constexpr int kPopulateWrite = 23;  // MADV_POPULATE_WRITE, from Linux 5.14
  constexpr int kCollapse = 25;       // MADV_COLLAPSE, from Linux 6.1
  const int number = advice == MemoryAdvice::large_pages ? MADV_HUGEPAGE
                     : advice == MemoryAdvice::populate  ? kPopulateWrite
                                                         : kCollapse;
  return ::madvise(start, size, number) == 0 || errno == EINVAL;
}

bool preallocate(int fd, std::int64_t bytes) noexcept {
  return ::fallocate(fd, FALLOC_FL_KEEP_SIZE, 0, bytes) == 0 || errno == EOPNOTSUPP;
}

std::int64_t birth_time_ns(int fd) noexcept {
  struct statx status{};
  const bool known = ::statx(fd, "", AT_EMPTY_PATH, STATX_BTIME, &status) == 0 && (status.stx_mask & STATX_BTIME) != 0;
  return known ? status.stx_btime.tv_sec * 1'000'000'000 + status.stx_btime.tv_nsec : 0;
}

bool fill_random(std::span<std::uint8_t> out) noexcept {
  return ::getrandom(out.data(), out.size(), 0) == static_cast<ssize_t>(out.size());
}

std::from_chars_result parse_double(const char* first, const char* last, double& value) noexcept {
  return std::from_chars(first, last, value);
}

}  // namespace peercore::platform
