#include "peercore/base/shared_file.hpp"

#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <cstdint>
#include <system_error>

#include "peercore/base/platform/system.hpp"

namespace peercore {
namespace {

Error last_error() { return {Errc::invalid_argument, std::generic_category().message(errno)}; }

}  // namespace

Result<std::unique_ptr<SharedFile>> SharedFile::map(int fd, const std::string& path, std::size_t content_bytes) {
  struct stat status{};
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
  file->lock_ = platform::SharedLock::create(file->memory_.first<kLockBytes>(), fd, path);
  if (file->lock_ == nullptr) {
    return last_error();
  }
  return file;
}

SharedFile::~SharedFile() { ::munmap(memory_.data(), memory_.size()); }

bool SharedFile::reserve(std::span<std::byte> part) noexcept {
  const std::size_t into_page =
      reinterpret_cast<std::uintptr_t>(part.data()) % static_cast<std::size_t>(::sysconf(_SC_PAGESIZE));
  // Where the system does not know this advice, the pages come with the first write.
  return platform::advise_memory(part.data() - into_page, part.size() + into_page, platform::MemoryAdvice::populate);
}

}  // namespace peercore
