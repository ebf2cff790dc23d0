#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>

#include "peercore/base/result.hpp"

namespace peercore::net {

/// An ordered, reliable, non-blocking byte stream over any medium. A short write is backpressure: `watch` for writing.
///
/// The media are sockets, TLS, transports written in Python, and memory shared with another process (`LocalStream`).
/// The zero-copy calls exist for shared memory. Their defaults suit the other media.
///
/// Not thread-safe. Destroying it closes it; call `unwatch` first.
class ByteStream {
 public:
  struct Io {
    enum class Kind : std::uint8_t {
      done,         ///< `bytes` were transferred, often fewer than requested; 0 only for `flush` or an empty write
      would_block,  ///< try again when the stream is ready
      closed,       ///< end of stream (reads only)
      failed,       ///< the stream is unusable; see `error()`
    };
    Kind kind = Kind::would_block;
    std::size_t bytes = 0;
  };

  class Watcher {
   public:
    /// May be spurious, and may destroy the stream. `hung_up` means that the stream has failed or is closed in both
    /// directions, and is reported until `unwatch`. Bytes that arrived earlier may still be readable.
    virtual void on_ready(bool hung_up) = 0;

   protected:
    ~Watcher() = default;
  };

  ByteStream() = default;
  ByteStream(const ByteStream&) = delete;
  ByteStream& operator=(const ByteStream&) = delete;
  virtual ~ByteStream() = default;

  /// Calls `watcher` in every later loop iteration when the stream is ready for `reading` or `writing`. Replaces the
  /// previous call, and is cheap when nothing changes.
  [[nodiscard]] virtual Result<void> watch(Watcher& watcher, bool reading, bool writing) = 0;
  virtual void unwatch() noexcept = 0;

  /// Reads up to `size` > 0 bytes. A short read usually means that no more is available.
  [[nodiscard]] virtual Io read(char* into, std::size_t size) = 0;

  struct Lent {
    Io io;
    const char* bytes = nullptr;
  };
  /// Zero-copy `read` of up to `size` bytes. The result points into shared memory if the bytes are there, and else to
  /// `room`, the caller's buffer of `size` bytes. It is valid until `give_back`, or the next `lend` or `read`. The peer
  /// can modify shared memory at any time, so do not rely on reading the same value twice.
  [[nodiscard]] virtual Lent lend(char* room, std::size_t size) { return {read(room, size), room}; }
  /// Consumes all the lent bytes, so that the peer can reuse their memory. Does nothing if none are lent.
  virtual void give_back() noexcept {}

  /// Writes `head`, then `body`, in one operation; `bytes` counts both. An empty write is done with 0 bytes.
  [[nodiscard]] virtual Io write(std::string_view head, std::string_view body = {}) = 0;

  /// Zero-copy `write`: returns free shared memory to fill and `commit`, with no other write in between. If it is
  /// empty, use `write`. The peer can read and modify this memory even before the commit.
  [[nodiscard]] virtual std::span<char> room() noexcept { return {}; }
  /// Sends the first `bytes` of the span that `room` has just returned.
  virtual void commit(std::size_t /*bytes*/) noexcept {}

  /// Whether bytes that `write` accepted are still buffered (TLS). Watch for writing and `flush` until this is false.
  [[nodiscard]] virtual bool has_unsent() const noexcept { return false; }
  /// done (with 0 bytes) when nothing is left, would_block, or failed.
  [[nodiscard]] virtual Io flush() { return {Io::Kind::done, 0}; }
  /// Whether received bytes are buffered (TLS). They do not make the stream ready.
  [[nodiscard]] virtual bool has_buffered() const noexcept { return false; }

  /// Closes the sending direction without blocking, so that the peer reads `closed` after the last byte. TLS first
  /// sends its close_notify alert, if the socket takes it at once. On a socket, this side can still read.
  virtual void shutdown() noexcept = 0;
  /// Valid after Kind::failed.
  [[nodiscard]] virtual const Error& error() const noexcept = 0;
};

}  // namespace peercore::net
