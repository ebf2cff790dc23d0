#include "peercore/net/shared_channel.hpp"

#include <sys/mman.h>
#include <sys/stat.h>

#include <utility>

#include "peercore/base/platform/sockets.hpp"

namespace peercore::net {
namespace {

constexpr std::uint32_t kForBytes = 1;
constexpr std::uint32_t kForRoom = 2;
constexpr std::size_t kBurstBytes = std::size_t{32} << 10U;

}  // namespace

std::unique_ptr<SharedChannel> SharedChannel::create(SystemCalls& calls, FileDescriptor& memory) {
  memory.reset(calls.shared_memory(kBytes));
  return memory.is_open() ? map(memory, 0) : nullptr;
}

std::unique_ptr<SharedChannel> SharedChannel::open(const FileDescriptor& memory) {
  struct stat status{};
  const bool lasts = platform::is_sealed_against_shrinking(memory.get());
  const bool fits = ::fstat(memory.get(), &status) == 0 && status.st_size == static_cast<off_t>(kBytes);
  return lasts && fits ? map(memory, 1) : nullptr;
}

std::unique_ptr<SharedChannel> SharedChannel::map(const FileDescriptor& memory, std::size_t side) {
  void* const whole = ::mmap(nullptr, kMappedBytes, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  if (whole == MAP_FAILED) {
    return nullptr;
  }
  char* const start = static_cast<char*>(whole);
  char* at = start;
  const auto put = [&](std::size_t from, std::size_t bytes) {
    char* const place = std::exchange(at, at + bytes);
    return ::mmap(place, bytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_FIXED, memory.get(),
                  static_cast<off_t>(from)) != MAP_FAILED;
  };
  constexpr std::size_t kSecond = kSidesBytes + kCapacity;
  // New memory is zero, which is where both sides begin.
  if (put(0, kSidesBytes) && put(kSidesBytes, kCapacity) && put(kSidesBytes, kCapacity) && put(kSecond, kCapacity) &&
      put(kSecond, kCapacity)) {
    return std::unique_ptr<SharedChannel>(new SharedChannel(start, side));
  }
  ::munmap(whole, kMappedBytes);
  return nullptr;
}

SharedChannel::~SharedChannel() { ::munmap(memory_, kMappedBytes); }

std::optional<std::string_view> SharedChannel::read() const noexcept {
  const std::uint64_t waiting = theirs_->written.load(std::memory_order_acquire) - read_;
  return waiting <= kCapacity ? std::optional(std::string_view(incoming_ + read_ % kCapacity, waiting)) : std::nullopt;
}

bool SharedChannel::consume(std::size_t bytes) noexcept {
  read_ += bytes;
  burst_ = bytes >= kBurstBytes;
  ours_->read.store(read_, std::memory_order_release);
  return is_awaited(kForRoom);
}

std::optional<std::span<char>> SharedChannel::room() const noexcept {
  const std::uint64_t waiting = written_ - theirs_->read.load(std::memory_order_acquire);
  return waiting <= kCapacity ? std::optional(std::span(outgoing_ + written_ % kCapacity, kCapacity - waiting))
                              : std::nullopt;
}

bool SharedChannel::publish(std::size_t bytes) noexcept {
  written_ += bytes;
  ours_->written.store(written_, std::memory_order_release);
  return is_awaited(kForBytes);
}

std::optional<SharedChannel::Written> SharedChannel::write(std::string_view bytes) noexcept {
  const std::optional<std::span<char>> free = room();
  if (!free) {
    return std::nullopt;
  }
  const std::size_t taken = bytes.copy(free->data(), free->size());
  blocked_ = taken < bytes.size();
  return Written{taken, taken > 0 && publish(taken)};
}

// Each side publishes its position or wait flag, then reads the other's. With a full fence between, at least one sees
// the other's write.
bool SharedChannel::is_awaited(std::uint32_t what) noexcept {
  std::atomic_thread_fence(std::memory_order_seq_cst);
  return (theirs_->waits_for.load(std::memory_order_relaxed) & what) != 0 && theirs_->waits_for.exchange(0) != 0;
}

bool SharedChannel::wait(bool reading) noexcept {
  const std::uint32_t what = (reading ? kForBytes : 0U) | (blocked_ ? kForRoom : 0U);
  if (ours_->waits_for.load(std::memory_order_relaxed) != what) {  // the peer clears it when it wakes this side
    ours_->waits_for.store(what, std::memory_order_relaxed);
  }
  std::atomic_thread_fence(std::memory_order_seq_cst);
  if (!is_ready(reading)) {
    return true;
  }
  cancel_wait();
  return false;
}

void SharedChannel::cancel_wait() noexcept {
  if (ours_->waits_for.load(std::memory_order_relaxed) != 0) {
    ours_->waits_for.store(0, std::memory_order_relaxed);
  }
}

}  // namespace peercore::net
