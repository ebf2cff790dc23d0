#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>

#include "peercore/base/result.hpp"
#include "peercore/net/tls_codec.hpp"
#include "peercore/net/tls_context.hpp"

struct x509_store_ctx_st;

namespace peercore::net {

/// TLS by OpenSSL, with a custom BIO: its memory BIOs copy once more and never shrink. Not thread-safe. Leaves
/// OpenSSL's error queue, which Python's ssl module shares, empty.
class TlsEngine final : public TlsCodec {
 public:
  /// `server_name`: the host name (also sent as SNI) or IP address to verify. `peer`: the session cache key, such as
  /// "name:port".
  [[nodiscard]] static Result<std::unique_ptr<TlsEngine>> client(std::shared_ptr<TlsContext> context,
                                                                 const std::string& server_name, std::string peer);
  [[nodiscard]] static Result<std::unique_ptr<TlsEngine>> server(std::shared_ptr<TlsContext> context);
  TlsEngine(const TlsEngine&) = delete;
  TlsEngine& operator=(const TlsEngine&) = delete;
  ~TlsEngine() override;

  void feed(std::string_view ciphertext) override;
  void settle() override;
  [[nodiscard]] Outcome handshake() override;
  [[nodiscard]] Outcome read(char* into, std::size_t size) override;
  [[nodiscard]] Outcome peek() override;
  [[nodiscard]] Outcome write(std::string_view plaintext) override;
  void send_close_notify() noexcept override;
  [[nodiscard]] bool has_buffered() const noexcept override;

  [[nodiscard]] bool resumed() const noexcept;
  /// "TLSv1.3"; the protocol agreed upon by ALPN, empty for none; SHA-256 of the peer's certificate in DER.
  [[nodiscard]] std::string version() const;
  [[nodiscard]] std::string protocol() const;
  [[nodiscard]] std::optional<CertificateDigest> peer_fingerprint() const;

  /// For OpenSSL's callbacks: a new resumable session; verification of the peer's chain.
  void on_session(ssl_session_st* session) noexcept;
  [[nodiscard]] bool on_certificate(x509_store_ctx_st* store) noexcept;

 private:
  struct FreeConnection {
    void operator()(ssl_st* connection) const noexcept;
  };

  TlsEngine(std::shared_ptr<TlsContext> context, ssl_st* connection, std::string server_name, std::string peer);
  [[nodiscard]] static Result<std::unique_ptr<TlsEngine>> make(std::shared_ptr<TlsContext> context,
                                                               std::string server_name, std::string peer);
  [[nodiscard]] bool attach_memory();
  [[nodiscard]] bool expect_name();
  [[nodiscard]] Outcome outcome_of(int result, std::size_t bytes = 0);
  [[nodiscard]] Outcome fail(Error error);
  [[nodiscard]] Error tls_error() const;
  [[nodiscard]] std::string_view unread() const noexcept;

  friend struct TlsMemory;  // the custom BIO

  std::shared_ptr<TlsContext> context_;
  std::unique_ptr<ssl_st, FreeConnection> connection_;
  std::string server_name_;
  std::string peer_;
  std::string_view window_;  ///< unconsumed input, in the caller's memory
  std::string kept_;         ///< what `settle` copied; before the window
  std::size_t kept_taken_ = 0;
  bool short_records_ = true;  ///< until a write exceeds a short record
};

}  // namespace peercore::net
