#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>

#include "peercore/net/plain_stream.hpp"
#include "peercore/net/stream.hpp"
#include "peercore/net/tls_buffers.hpp"
#include "peercore/net/tls_engine.hpp"

namespace peercore::net {

/// Client or server TLS over a connected socket; about 25 KB when idle. First call `handshake` until it is done, or
/// `read`, which does so. `buffers` outlives the stream.
class TlsStream final : public Stream {
 public:
  /// Takes a connected non-blocking socket.
  TlsStream(SystemCalls& calls, FileDescriptor socket, std::unique_ptr<TlsCodec> engine, TlsBuffers& buffers)
      : plain_(calls, std::move(socket)), engine_(std::move(engine)), buffers_(buffers) {}

  /// Continues the handshake: done (0 bytes); would_block: wait for `wanted_events(true, false)`; or failed with
  /// Errc::tls_certificate or Errc::tls_failed.
  [[nodiscard]] Io handshake();

  [[nodiscard]] Io read(char* into, std::size_t size) override;
  [[nodiscard]] Io write(std::string_view head, std::string_view body = {}) override;
  [[nodiscard]] bool has_unsent() const noexcept override { return !unsent_.empty(); }
  [[nodiscard]] Io flush() override;
  [[nodiscard]] bool has_buffered() const noexcept override { return engine_->has_buffered(); }
  [[nodiscard]] Io peek() override;
  [[nodiscard]] std::uint32_t wanted_events(bool reading, bool writing) const noexcept override;
  void shutdown() noexcept override;
  [[nodiscard]] int fd() const noexcept override { return plain_.fd(); }
  [[nodiscard]] const Error& error() const noexcept override { return error_; }

  [[nodiscard]] const TlsCodec& engine() const noexcept { return *engine_; }
  /// The socket, for what comes before the handshake.
  [[nodiscard]] PlainStream& plain() noexcept { return plain_; }

 private:
  template <class Operation>
  [[nodiscard]] Io run(Operation operation);
  void begin() noexcept;
  void send_output();
  [[nodiscard]] Io send_from(std::string_view& bytes);
  Io send_or_keep(std::string_view bytes);
  [[nodiscard]] bool encrypt(std::string_view head, std::string_view body);
  [[nodiscard]] Io fail(const Error& error);

  PlainStream plain_;
  std::unique_ptr<TlsCodec> engine_;
  TlsBuffers& buffers_;
  std::string unsent_;               ///< ciphertext that did not fit into the socket
  bool input_is_empty_ = false;      ///< a short read occurred in this operation
  std::optional<Error> send_error_;  ///< nothing is sent after it
  Error error_{};
};

}  // namespace peercore::net
