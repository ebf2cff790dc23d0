#pragma once

#include <cstddef>
#include <cstdlib>
#include <memory>
#include <string>

namespace peercore {

/// Bytes of a large page.
inline constexpr std::size_t kLargePage = std::size_t{2} << 20U;

/// Tells the kernel that all of this memory is about to be written, so that it comes in pages of 2 MB where they lie
/// inside. The first touch of 64 MB then takes 20 ms in place of 110 on a virtual machine. Only a hint; thread-safe.
void prefer_large_pages(void* memory, std::size_t size) noexcept;

/// Has the kernel bring in all pages of memory that is about to be written, in one call: a page at a time, as they are
/// touched, takes a virtual machine three times as long. It commits the memory, so do not use it for what might not be
/// filled. Only a hint, from Linux 5.14 on; thread-safe.
void bring_in(void* memory, std::size_t size) noexcept;

/// Has the kernel put each whole large page of this memory, written or not, in one piece. That commits it, and copies
/// what is written. Only a hint, from Linux 6.1 on at once and before some time later; thread-safe.
void join_pages(void* memory, std::size_t size) noexcept;

/// Resizes a buffer without clearing the new bytes, so the pages that are never written cost nothing.
inline void resize_for_overwrite(std::string& buffer, std::size_t size) {
  buffer.resize_and_overwrite(size, [size](char* /*bytes*/, std::size_t /*room*/) noexcept { return size; });
}

struct FreeMemory {
  void operator()(char* memory) const noexcept { std::free(memory); }
};
/// Uninitialised bytes of malloc's.
using Memory = std::unique_ptr<char[], FreeMemory>;

/// Throws std::bad_alloc as `new` does. Large pieces get large pages.
[[nodiscard]] Memory allocate_memory(std::size_t size);
/// The same at a multiple of `alignment`, a power of two, in pages of the usual size.
[[nodiscard]] Memory allocate_memory(std::size_t size, std::size_t alignment);

}  // namespace peercore
