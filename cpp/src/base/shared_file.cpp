#include "peercore/base/shared_file.hpp"

#include <pthread.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <cstdint>
#include <ctime>
#include <system_error>

namespace peercore {
namespace {

static_assert(sizeof(pthread_mutex_t) <= SharedFile::kLockBytes);

pthread_mutex_t* mutex_in(std::span<std::byte> memory) noexcept {
  return reinterpret_cast<pthread_mutex_t*>(memory.data());
}

Error last_error() { return {Errc::invalid_argument, std::generic_category().message(errno)}; }

}  // namespace

Result<std::unique_ptr<SharedFile>> SharedFile::map(int fd, std::size_t content_bytes) {
  struct stat status {};
  if (::fstat(fd, &status) != 0) {
    return last_error();
  }
  const std::size_t size = status.st_size == 0 ? kLockBytes + content_bytes : static_cast<std::size_t>(status.st_size);
  if (size <= kLockBytes) {
    return Error{Errc::invalid_argument, "the file is too short"};
  }
  if (status.st_size == 0 && ::ftruncate(fd, static_cast<off_t>(size)) != 0) {
    return last_error();
  }
  void* start = ::mmap(nullptr, size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
  if (start == MAP_FAILED) {
    return last_error();
  }
  std::unique_ptr<SharedFile> file(new SharedFile({static_cast<std::byte*>(start), size}));
  if (!reserve(file->memory_.first(kLockBytes))) {
    return Error{Errc::out_of_memory, "the file system is full"};
  }
  return file;
}

SharedFile::~SharedFile() { ::munmap(memory_.data(), memory_.size()); }

bool SharedFile::reserve(std::span<std::byte> part) noexcept {
  constexpr int kPopulateWrite = 23;  // MADV_POPULATE_WRITE, which older headers lack
  const std::size_t into_page =
      reinterpret_cast<std::uintptr_t>(part.data()) % static_cast<std::size_t>(::sysconf(_SC_PAGESIZE));
  // A kernel before 5.14 says EINVAL: there the pages come with the first write.
  return ::madvise(part.data() - into_page, part.size() + into_page, kPopulateWrite) == 0 || errno == EINVAL;
}

void SharedFile::create_lock() noexcept {
  pthread_mutexattr_t attributes;
  ::pthread_mutexattr_init(&attributes);
  ::pthread_mutexattr_setpshared(&attributes, PTHREAD_PROCESS_SHARED);
  ::pthread_mutexattr_setrobust(&attributes, PTHREAD_MUTEX_ROBUST);
  ::pthread_mutex_init(mutex_in(memory_), &attributes);
  ::pthread_mutexattr_destroy(&attributes);
}

SharedFile::Locked SharedFile::lock(std::chrono::seconds timeout) noexcept {
  // In slices: a waiter that is killed just as it is woken can take the wake-up of the others with it.
  constexpr std::chrono::milliseconds kSlice{10};
  int status = ::pthread_mutex_trylock(mutex_in(memory_));
  for (auto slices = timeout / kSlice; slices > 0 && (status == EBUSY || status == ETIMEDOUT); --slices) {
    const auto end = std::chrono::system_clock::now().time_since_epoch() + kSlice;
    const auto seconds = std::chrono::floor<std::chrono::seconds>(end);
    const timespec deadline{seconds.count(), std::chrono::nanoseconds(end - seconds).count()};
    status = ::pthread_mutex_timedlock(mutex_in(memory_), &deadline);
  }
  if (status == EOWNERDEAD) {
    ::pthread_mutex_consistent(mutex_in(memory_));  // if this process dies too, the next one is told the same
    return Locked::holder_died;
  }
  return status == 0 ? Locked::yes : Locked::timed_out;
}

void SharedFile::unlock() noexcept { ::pthread_mutex_unlock(mutex_in(memory_)); }

}  // namespace peercore
