#include "peercore/base/platform/system.hpp"

#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <clocale>
#include <cmath>
#include <cstdlib>
#include <new>
#include <string>

#ifdef __APPLE__
#include <sys/random.h>
#include <xlocale.h>
#endif

namespace peercore::platform {

bool is_posix_build() noexcept { return true; }

#ifdef __APPLE__
// CLOCK_MONOTONIC goes on during sleep there.
clockid_t monotonic_clock() noexcept { return CLOCK_UPTIME_RAW; }

std::int64_t birth_time_ns(int fd) noexcept {
  struct stat status{};
  const timespec& birth = status.st_birthtimespec;
  return ::fstat(fd, &status) == 0 ? birth.tv_sec * 1'000'000'000 + birth.tv_nsec : 0;
}
#else
clockid_t monotonic_clock() noexcept { return CLOCK_MONOTONIC; }

std::int64_t birth_time_ns(int /*fd*/) noexcept { return 0; }
#endif

clockid_t coarse_monotonic_clock() noexcept { return monotonic_clock(); }
clockid_t coarse_wall_clock() noexcept { return CLOCK_REALTIME; }

bool advise_memory(void* /*start*/, std::size_t /*size*/, MemoryAdvice /*advice*/) noexcept { return true; }

bool preallocate(int /*fd*/, std::int64_t /*bytes*/) noexcept { return true; }

bool fill_random(std::span<std::uint8_t> out) noexcept { return ::getentropy(out.data(), out.size()) == 0; }

std::from_chars_result parse_double(const char* first, const char* last, double& value) noexcept {
  // The application's locale may have a decimal comma.
  static const locale_t c_locale = ::newlocale(LC_ALL_MASK, "C", nullptr);
  std::string terminated;
  try {
    terminated.assign(first, last);
  } catch (const std::bad_alloc&) {
    return {first, std::errc::not_enough_memory};
  }
  char* stop = nullptr;
  errno = 0;
  const double parsed = ::strtod_l(terminated.c_str(), &stop, c_locale);
  const char* const end = first + (stop - terminated.c_str());
  // A subnormal result sets ERANGE too, but `std::from_chars` accepts it.
  if (errno == ERANGE && (parsed == 0 || std::isinf(parsed))) {
    return {end, std::errc::result_out_of_range};
  }
  value = parsed;
  return {end, std::errc{}};
}

}  // namespace peercore::platform
