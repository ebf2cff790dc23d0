#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>

#include "peercore/base/errc.hpp"

namespace peercore::net {

/// TLS without I/O. TlsEngine uses our OpenSSL; the bindings have another on an `ssl.SSLContext`. Not thread-safe.
class TlsCodec {
 public:
  enum class Step : std::uint8_t {
    done,        ///< the handshake is over, or `bytes` > 0 were transferred
    want_input,  ///< needs more ciphertext
    closed,      ///< reading: the other side sent close_notify, or its ciphertext ended
    failed,      ///< `error()` says why. An alert for the other side may be in the output
  };
  struct Outcome {
    Step step = Step::want_input;
    std::size_t bytes = 0;
  };

  TlsCodec() = default;
  TlsCodec(const TlsCodec&) = delete;
  TlsCodec& operator=(const TlsCodec&) = delete;
  virtual ~TlsCodec() = default;

  /// Sets where outgoing ciphertext is appended. Required before any other call; must outlive the next one.
  void write_to(std::string& output) noexcept { output_ = &output; }
  /// Supplies received ciphertext, which must stay valid until `settle`.
  virtual void feed(std::string_view ciphertext) = 0;
  /// Copies the unconsumed ciphertext.
  virtual void settle() {}
  /// Signals the end of the input.
  void feed_end() noexcept { input_ended_ = true; }

  [[nodiscard]] virtual Outcome handshake() = 0;
  /// Reads up to `size` > 0 decrypted bytes.
  [[nodiscard]] virtual Outcome read(char* into, std::size_t size) = 0;
  /// As `read` of one byte, but leaves it there.
  [[nodiscard]] virtual Outcome peek() = 0;
  /// Encrypts all of it. done, or failed.
  [[nodiscard]] virtual Outcome write(std::string_view plaintext) = 0;
  /// Puts close_notify into the output, if this codec sends one.
  virtual void send_close_notify() noexcept {}

  [[nodiscard]] virtual bool has_buffered() const noexcept = 0;
  [[nodiscard]] bool handshake_done() const noexcept { return established_; }
  [[nodiscard]] const Error& error() const noexcept { return error_; }

 protected:
  std::string* output_ = nullptr;
  bool input_ended_ = false;
  // The handshake runs while none of these is set. A later one takes precedence, and leaves the earlier ones set.
  bool established_ = false;  ///< The handshake has succeeded, so plaintext can be read and written.
  bool closed_ = false;       ///< The peer has ended its side. Reads give `closed`, but writes are still allowed.
  bool failed_ = false;       ///< Reads and writes give `failed`, and `error_` says why.
  Error error_{};
};

}  // namespace peercore::net
