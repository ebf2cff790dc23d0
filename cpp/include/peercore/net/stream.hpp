#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>

#include "peercore/base/errc.hpp"

namespace peercore::net {

/// A connected, non-blocking byte stream: a plain socket (PlainStream), or TLS over one (TlsStream). It never waits; to
/// wait, put `fd()` into a Poller with `wanted_events(…)`.
///
/// Thread safety: none; used on its loop's thread. Ownership: owns its socket and closes it at its end; take `fd()` out
/// of the poller first.
/// Fork: in a child every operation fails with Errc::forked and nothing is sent, so the parent's connection goes on.
class Stream {
 public:
  /// What came of one operation.
  struct Io {
    enum class Kind : std::uint8_t {
      done,         ///< `bytes` > 0 were transferred; fewer than asked for is usual
      would_block,  ///< nothing now; wait for `wanted_events`
      closed,       ///< reading: the other side has ended, nothing follows. Not for writing
      failed,       ///< the connection is of no more use; `error()` says why
    };
    Kind kind = Kind::would_block;
    std::size_t bytes = 0;
  };

  Stream() = default;
  Stream(const Stream&) = delete;
  Stream& operator=(const Stream&) = delete;
  virtual ~Stream() = default;

  /// Reads up to `size` > 0 bytes. Fewer than `size` usually means that there is no more now.
  [[nodiscard]] virtual Io read(char* into, std::size_t size) = 0;

  /// What was received, and where it lies.
  struct Lent {
    Io io;
    const char* bytes = nullptr;
  };
  /// As `read`, but what is in this process's memory already stays where it is, and only the rest goes to `room`. The
  /// bytes are the caller's until `give_back`. Whoever wrote them may be able to change them meanwhile.
  [[nodiscard]] virtual Lent lend(char* room, std::size_t size) { return {read(room, size), room}; }
  virtual void give_back() noexcept {}

  /// Writes `head`, then `body`, in one system call and, with TLS, as few records as there can be. `bytes` counts both;
  /// call again with the rest. An empty write is done with 0 bytes.
  [[nodiscard]] virtual Io write(std::string_view head, std::string_view body = {}) = 0;

  /// Memory in which the next bytes can be put together, to save the copy that `write` makes; empty where there is
  /// none. Whoever reads them can see and change it meanwhile.
  [[nodiscard]] virtual std::span<char> room() noexcept { return {}; }
  /// Writes so many bytes from the beginning of what `room` has just given.
  virtual void commit(std::size_t /*bytes*/) noexcept {}

  /// TLS: bytes that `write` took may still wait for room in the socket; while this is true they have not been sent.
  /// Wait for `wanted_events` and call `flush` until it is false.
  [[nodiscard]] virtual bool has_unsent() const noexcept { return false; }
  /// Sends what waits. done (with 0 bytes) when nothing is left, would_block, or failed.
  [[nodiscard]] virtual Io flush() { return {Io::Kind::done, 0}; }

  /// TLS: bytes that were received already wait inside, of which the poller knows nothing. Read until would_block
  /// before waiting, or ask this.
  [[nodiscard]] virtual bool has_buffered() const noexcept { return false; }

  /// Looks at an idle connection without taking anything out of it: would_block means quiet and open; done, that bytes
  /// which nobody asked for are there; closed and failed as for `read`. TLS: session tickets are taken in on the way.
  [[nodiscard]] virtual Io peek() = 0;

  /// Epoll events to wait for in order to go on reading, writing, or both. TLS may have to write in order to read.
  [[nodiscard]] virtual std::uint32_t wanted_events(bool reading, bool writing) const noexcept = 0;

  /// Tells the other side that nothing more will be sent, as far as that goes without waiting: TLS's farewell if it
  /// fits, then the end of the byte stream. Reading goes on.
  virtual void shutdown() noexcept = 0;

  [[nodiscard]] virtual int fd() const noexcept = 0;
  /// Why the last operation failed. Only after Kind::failed.
  [[nodiscard]] virtual const Error& error() const noexcept = 0;
};

}  // namespace peercore::net
