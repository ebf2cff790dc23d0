#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string_view>
#include <vector>

#include "peercore/base/clock.hpp"
#include "peercore/net/file_descriptor.hpp"
#include "peercore/net/fork_guard.hpp"
#include "peercore/net/loop_driver.hpp"
#include "peercore/net/plain_stream.hpp"
#include "peercore/net/shared_channel.hpp"
#include "peercore/net/stream.hpp"

namespace peercore::net {

/// A Unix socket between two LocalStreams whose bytes go through shared memory as soon as they are many: a message
/// there and its answer then take a third of the time. The socket stays, to tell when the other process ends.
///
/// How they change over: the side that connected sends a byte along with two descriptors, the memory and its doorbell.
/// The other answers with a byte and its own doorbell, the first with one more, and what either writes after that byte
/// is in the memory. A side that has no memory to spare, or many such streams, does not answer: the socket it is, then.
///
/// Thread safety: none; the loop's thread. Ownership: `loop` outlives it.
class LocalStream final : public Stream {
 public:
  /// Which side it is. Only the one that connected offers memory, or both might at once.
  enum class Role : std::uint8_t { connected, accepted };

  /// Writes in a row, none of them `kPause` after the one before, that make it worth while: an idle link has no memory.
  static constexpr int kBusyWrites = 32;
  static constexpr Seconds kPause{0.1};

  /// Takes a connected non-blocking socket whose other end belongs to a process of the same user.
  LocalStream(LoopDriver& loop, FileDescriptor socket, Role role) noexcept
      : loop_(loop), socket_(loop.calls(), std::move(socket)), role_(role) {}
  LocalStream(const LocalStream&) = delete;
  LocalStream& operator=(const LocalStream&) = delete;
  ~LocalStream() override;

  [[nodiscard]] Io read(char* into, std::size_t size) override;
  [[nodiscard]] Lent lend(char* room, std::size_t size) override;
  void give_back() noexcept override;
  [[nodiscard]] Io write(std::string_view head, std::string_view body = {}) override;
  [[nodiscard]] std::span<char> room() noexcept override;
  void commit(std::size_t bytes) noexcept override;
  [[nodiscard]] Io peek() override;
  [[nodiscard]] std::uint32_t wanted_events(bool reading, bool writing) const noexcept override;
  void shutdown() noexcept override { socket_.shutdown(); }
  [[nodiscard]] int fd() const noexcept override { return socket_.fd(); }
  [[nodiscard]] const Error& error() const noexcept override { return broken_ ? *broken_ : socket_.error(); }

  /// Whether what this side writes goes through memory.
  [[nodiscard]] bool writes_memory() const noexcept { return writes_memory_; }

 private:
  [[nodiscard]] Io fail(const char* what);
  [[nodiscard]] Lent lend_memory(std::size_t size);
  [[nodiscard]] Io write_memory(std::string_view head, std::string_view body);
  /// What a byte that came with these means. False when it means nothing.
  [[nodiscard]] bool take(std::vector<FileDescriptor> came);
  void offer_when_busy();

  LoopDriver& loop_;
  PlainStream socket_;
  const Role role_;
  ForkGuard guard_;
  std::unique_ptr<SharedChannel> channel_;
  FileDescriptor their_bell_;
  bool reads_memory_ = false;
  bool writes_memory_ = false;
  std::size_t lent_ = 0;  ///< bytes of the memory
  int writes_ = 0;        ///< in a row
  Seconds wrote_at_{0};
  std::optional<Error> broken_;
};

}  // namespace peercore::net
