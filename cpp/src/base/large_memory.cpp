#include "peercore/base/large_memory.hpp"

#include <unistd.h>

#include <cstdint>
#include <new>

#include "peercore/base/platform/system.hpp"

namespace peercore {
namespace {

using platform::MemoryAdvice;

// Below, aligning wastes too much.
constexpr std::size_t kMinLargeBytes = 2 * kLargePage;

constexpr std::uintptr_t round_up(std::uintptr_t value, std::size_t page = kLargePage) noexcept {
  return (value + page - 1) / page * page;
}

// Applies to the whole pages inside the range. A kernel that does not know the advice changes nothing.
void advise(void* memory, std::size_t size, std::size_t page, MemoryAdvice advice) noexcept {
  const auto address = reinterpret_cast<std::uintptr_t>(memory);
  const std::uintptr_t first = round_up(address, page);
  const std::uintptr_t last = (address + size) / page * page;
  if (first < last) {
    // NOLINTNEXTLINE(performance-no-int-to-ptr)
    platform::advise_memory(reinterpret_cast<void*>(first), last - first, advice);
  }
}

}  // namespace

void prefer_large_pages(void* memory, std::size_t size) noexcept {
  advise(memory, size, kLargePage, MemoryAdvice::large_pages);
}

void bring_in(void* memory, std::size_t size) noexcept {
  advise(memory, size, static_cast<std::size_t>(::sysconf(_SC_PAGESIZE)), MemoryAdvice::populate);
}

void join_pages(void* memory, std::size_t size) noexcept {
  prefer_large_pages(memory, size);
  advise(memory, size, kLargePage, MemoryAdvice::collapse);
}

Memory allocate_memory(std::size_t size) {
  if (size >= kMinLargeBytes) {
    Memory memory = allocate_memory(size, kLargePage);
    prefer_large_pages(memory.get(), round_up(size));
    return memory;
  }
  Memory memory(static_cast<char*>(std::malloc(size)));
  if (memory == nullptr && size > 0) {
    throw std::bad_alloc();
  }
  return memory;
}

Memory allocate_memory(std::size_t size, std::size_t alignment) {
  Memory memory(static_cast<char*>(std::aligned_alloc(alignment, round_up(size, alignment))));
  if (memory == nullptr) {
    throw std::bad_alloc();
  }
  return memory;
}

}  // namespace peercore
