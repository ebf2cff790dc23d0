#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>

#include "peercore/base/errc.hpp"

namespace peercore::net {

/// TLS without a socket: ciphertext that was received goes in, ciphertext to be sent comes out. TlsEngine is the one
/// on our own OpenSSL; the bindings have another on a caller's `ssl.SSLContext`.
///
/// Thread safety: none; used by one thread at a time.
class TlsCodec {
 public:
  enum class Step : std::uint8_t {
    done,        ///< the handshake is over, or `bytes` > 0 were transferred
    want_input,  ///< nothing without more ciphertext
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

  /// Where ciphertext to be sent is appended to. Must be set before any other call, and outlive the next one.
  void write_to(std::string& output) noexcept { output_ = &output; }
  /// Offers ciphertext that was received. It may be read in place by the calls that follow, until `settle`.
  virtual void feed(std::string_view ciphertext) = 0;
  /// Copies what was offered and not taken, so that its memory may go.
  virtual void settle() {}
  /// The other side's ciphertext has ended.
  void feed_end() noexcept { input_ended_ = true; }

  /// Goes on with the handshake as far as it gets.
  [[nodiscard]] virtual Outcome handshake() = 0;
  /// Takes out decrypted bytes, up to `size` > 0: as many records as are there.
  [[nodiscard]] virtual Outcome read(char* into, std::size_t size) = 0;
  /// As `read` of one byte, but leaves it there.
  [[nodiscard]] virtual Outcome peek() = 0;
  /// Encrypts all of it. done, or failed.
  [[nodiscard]] virtual Outcome write(std::string_view plaintext) = 0;
  /// Puts close_notify into the output, if this codec sends one.
  virtual void say_farewell() noexcept {}

  [[nodiscard]] virtual bool has_buffered() const noexcept = 0;
  [[nodiscard]] bool handshake_done() const noexcept { return established_; }
  [[nodiscard]] const Error& error() const noexcept { return error_; }

 protected:
  std::string* output_ = nullptr;
  bool input_ended_ = false;
  bool established_ = false;
  bool closed_ = false;
  bool failed_ = false;
  Error error_{};
};

}  // namespace peercore::net
