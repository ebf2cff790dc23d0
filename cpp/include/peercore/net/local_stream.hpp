#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string_view>
#include <vector>

#include "peercore/base/clock.hpp"
#include "peercore/base/file_descriptor.hpp"
#include "peercore/net/fork_guard.hpp"
#include "peercore/net/loop_driver.hpp"
#include "peercore/net/plain_stream.hpp"
#include "peercore/net/shared_channel.hpp"
#include "peercore/net/stream.hpp"

namespace peercore::net {

/// A Unix socket stream that switches to shared memory when it is busy, which cuts a round trip to a third. The socket
/// stays open to detect the peer's exit.
///
/// The switch: the connecting side sends a byte with two descriptors, the memory and its doorbell. The acceptor
/// responds with a byte and its doorbell, and the first side with one more byte. What either writes after its last byte
/// goes through memory. An acceptor without resources does not respond, and the socket remains in use.
///
/// Loop thread only; `loop` outlives it.
class LocalStream final : public Stream {
 public:
  /// Only the connecting side offers memory, so offers cannot cross.
  enum class Role : std::uint8_t { connected, accepted };

  /// It switches after this many writes less than `kPause` apart, so an idle link maps no memory.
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

  [[nodiscard]] bool writes_memory() const noexcept { return writes_memory_; }

 private:
  [[nodiscard]] Io fail(const char* what);
  [[nodiscard]] Lent lend_memory(std::size_t size);
  [[nodiscard]] Io write_memory(std::string_view head, std::string_view body);
  /// Handles received descriptors. False if they are unexpected.
  [[nodiscard]] bool take(std::vector<FileDescriptor> descriptors_received);
  void offer_when_busy();

  LoopDriver& loop_;
  PlainStream socket_;
  const Role role_;
  ForkGuard guard_;
  std::unique_ptr<SharedChannel> channel_;
  FileDescriptor peer_bell_;
  bool reads_memory_ = false;
  bool writes_memory_ = false;
  std::size_t lent_ = 0;  ///< bytes of the memory
  int writes_ = 0;        ///< in a row
  Seconds wrote_at_{0};
  std::optional<Error> broken_;
};

}  // namespace peercore::net
