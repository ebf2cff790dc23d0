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

/// TLS by OpenSSL, on memory of ours in place of its own BIOs, which copy once more and keep their largest size for
/// ever.
///
/// Thread safety: none; one engine is used by one thread at a time. Ownership: holds its context.
/// OpenSSL's queue of errors, which Python's ssl module shares, is left empty.
class TlsEngine final : public TlsCodec {
 public:
  /// `server_name`: what the certificate has to be for, a host name or an IP address; also sent as SNI when it is a
  /// name. `peer`: whose sessions to resume; an endpoint that the settings were verified for, such as "name:port".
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
  void say_farewell() noexcept override;
  [[nodiscard]] bool has_buffered() const noexcept override;

  [[nodiscard]] bool resumed() const noexcept;
  /// "TLSv1.3"; the protocol agreed upon by ALPN, empty for none; SHA-256 of the peer's certificate in DER.
  [[nodiscard]] std::string version() const;
  [[nodiscard]] std::string protocol() const;
  [[nodiscard]] std::optional<CertificateDigest> peer_fingerprint() const;

  /// For OpenSSL's callbacks: a session that may be resumed has come; the peer's chain is to be judged.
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
  [[nodiscard]] Outcome outcome_of(int result, std::size_t bytes);
  [[nodiscard]] Outcome fail(Error error);
  [[nodiscard]] Error tls_error() const;
  [[nodiscard]] std::string_view unread() const noexcept;

  friend struct TlsMemory;  // what OpenSSL's BIO does on this memory

  std::shared_ptr<TlsContext> context_;
  std::unique_ptr<ssl_st, FreeConnection> connection_;
  std::string server_name_;
  std::string peer_;
  std::string_view window_;  ///< offered and not taken yet; memory of the caller
  std::string kept_;         ///< what `settle` copied; before the window
  std::size_t kept_taken_ = 0;
  bool short_records_ = true;  ///< until there is more to say at once than a short record holds
};

}  // namespace peercore::net
